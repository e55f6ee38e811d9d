lockstep_test(
  data
  SOURCES attribute_test.cpp boxes_test.cpp cf_conventions_test.cpp cf_property_test.cpp chunk_boxes_test.cpp damaged_hdf5_test.cpp
          files_of_fields_test.cpp foreign_files_test.cpp grid_test.cpp hdf5_filters_test.cpp hdf5_layout_test.cpp hdf5_set_test.cpp hdf5_test.cpp
          hdf5_type_test.cpp import_samples_test.cpp info_test.cpp many_files_test.cpp masks_test.cpp missing_test.cpp
          open_samples_test.cpp other_formats_test.cpp output_file_test.cpp row_reader_test.cpp split_test.cpp splits_test.cpp
          sample_per_file_test.cpp spool_test.cpp text_pieces_test.cpp time_axes_test.cpp
          time_series_test.cpp tokenizer_test.cpp unwritten_data_test.cpp writer_test.cpp
  LINKS ZLIB::ZLIB lockstep::data lockstep_hdf5)

add_subdirectory(import)
add_subdirectory(loader)
add_subdirectory(no_codecs)

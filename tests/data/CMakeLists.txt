lockstep_test(
  data_tokenizer
  LABELS sanitize
  SOURCES text_pieces_test.cpp tokenizer_test.cpp
  LINKS lockstep::data nlohmann_json::nlohmann_json)
lockstep_test(
  data_sampler
  LABELS sanitize
  SOURCES deal_test.cpp split_test.cpp
  ALONE sampler_test.cpp
  LINKS lockstep::data)
lockstep_test(
  data_loader
  LABELS sanitize threads
  SOURCES loader_epochs_test.cpp loader_test.cpp
  ALONE pinned_files_test.cpp
  LINKS lockstep::data)
lockstep_test(
  data_weather
  SOURCES noise_test.cpp weather_set_test.cpp weather_test.cpp
  LINKS lockstep::data ZLIB::ZLIB)
lockstep_test(
  data_import
  SOURCES import_cifar_test.cpp import_hdf5_test.cpp import_idx_test.cpp import_odd_test.cpp import_test.cpp
          import_text_test.cpp statistics_test.cpp table_test.cpp text_encodings_test.cpp token_files_test.cpp
          columns_test.cpp json_lines_test.cpp numpy_test.cpp
  ALONE damaged_files_test.cpp
  LINKS lockstep::data ZLIB::ZLIB LibLZMA::LibLZMA PkgConfig::LIBZIP PkgConfig::ZSTD nlohmann_json::nlohmann_json)
lockstep_test(
  data_hdf5
  LABELS sanitize
  SOURCES hdf5_test.cpp
  LINKS lockstep::data)
lockstep_test(
  data_hdf5_foreign
  LABELS sanitize
  SOURCES attribute_test.cpp damaged_hdf5_test.cpp foreign_files_test.cpp hdf5_layout_test.cpp hdf5_set_test.cpp
          hdf5_type_test.cpp info_test.cpp many_files_test.cpp output_file_test.cpp
          writer_test.cpp
  ALONE row_reader_test.cpp
  LINKS lockstep::data lockstep_hdf5 ZLIB::ZLIB)
lockstep_test(
  data_augment
  LABELS sanitize
  SOURCES assemble_test.cpp augment_border_test.cpp augment_reference_test.cpp augment_test.cpp
  LINKS lockstep::data)
lockstep_test(
  data_codec_absent
  SOURCES codec_absent_test.cpp ${PROJECT_SOURCE_DIR}/data/codec/no_jpeg.cpp
          ${PROJECT_SOURCE_DIR}/data/codec/no_png.cpp ${PROJECT_SOURCE_DIR}/data/codec/no_tiff.cpp
          ${PROJECT_SOURCE_DIR}/data/codec/no_webp.cpp ${PROJECT_SOURCE_DIR}/data/codec/no_bmp.cpp
  LINKS lockstep::data)
if(JPEG_FOUND AND PNG_FOUND)
  lockstep_test(
    data_images
    SOURCES image_codec_test.cpp image_folders_test.cpp image_import_test.cpp image_kinds_test.cpp images_test.cpp
    LINKS lockstep::data JPEG::JPEG PNG::PNG ZLIB::ZLIB)
  if(TIFF_FOUND AND WEBP_FOUND AND BMP_FOUND)
    target_sources(test_data_images PRIVATE image_formats_test.cpp)
    target_link_libraries(test_data_images PRIVATE TIFF::TIFF PkgConfig::WEBP)
  endif()
endif()
lockstep_test(
  data_climate
  LABELS sanitize
  SOURCES cf_conventions_test.cpp cf_property_test.cpp missing_test.cpp other_formats_test.cpp
  LINKS lockstep::data lockstep_hdf5 ZLIB::ZLIB)
lockstep_test(
  data_samples
  LABELS sanitize
  SOURCES files_of_fields_test.cpp import_samples_test.cpp masks_test.cpp open_samples_test.cpp splits_test.cpp
          grid_test.cpp hdf5_filters_test.cpp unwritten_data_test.cpp
  LINKS lockstep::data lockstep_hdf5 ZLIB::ZLIB)

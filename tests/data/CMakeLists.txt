lockstep_test(
  data_tokenizer
  LABELS sanitize
  SOURCES text_pieces_test.cpp tokenizer_test.cpp
  LINKS lockstep::data nlohmann_json::nlohmann_json)
lockstep_test(
  data_sampler
  LABELS sanitize
  SOURCES loader/deal_test.cpp split_test.cpp
  ALONE loader/sampler_test.cpp
  LINKS lockstep::data)
lockstep_test(
  data_loader
  LABELS sanitize threads
  SOURCES loader/loader_epochs_test.cpp loader/loader_test.cpp
  ALONE loader/pinned_files_test.cpp
  LINKS lockstep::data)
lockstep_test(
  data_weather
  SOURCES import/noise_test.cpp import/weather_set_test.cpp import/weather_test.cpp
  LINKS lockstep::data ZLIB::ZLIB)
lockstep_test(
  data_import
  SOURCES import/import_cifar_test.cpp import/import_hdf5_test.cpp import/import_idx_test.cpp import/import_odd_test.cpp import/import_test.cpp
          import/import_text_test.cpp import/statistics_test.cpp import/table_test.cpp import/text_encodings_test.cpp import/token_files_test.cpp
          import/columns_test.cpp import/json_lines_test.cpp import/numpy_test.cpp
  ALONE import/damaged_files_test.cpp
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
  SOURCES loader/assemble_test.cpp loader/augment_border_test.cpp loader/augment_reference_test.cpp loader/augment_test.cpp
  LINKS lockstep::data)
lockstep_test(
  data_codec_absent
  SOURCES no_codecs/codec_absent_test.cpp ${PROJECT_SOURCE_DIR}/data/codec/no_jpeg.cpp
          ${PROJECT_SOURCE_DIR}/data/codec/no_png.cpp ${PROJECT_SOURCE_DIR}/data/codec/no_tiff.cpp
          ${PROJECT_SOURCE_DIR}/data/codec/no_webp.cpp ${PROJECT_SOURCE_DIR}/data/codec/no_bmp.cpp
  LINKS lockstep::data)
if(JPEG_FOUND AND PNG_FOUND)
  lockstep_test(
    data_images
    SOURCES import/image_codec_test.cpp import/image_folders_test.cpp import/image_import_test.cpp import/image_kinds_test.cpp import/images_test.cpp
    LINKS lockstep::data JPEG::JPEG PNG::PNG ZLIB::ZLIB)
  if(TIFF_FOUND AND WEBP_FOUND AND BMP_FOUND)
    target_sources(test_data_images PRIVATE import/image_formats_test.cpp)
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

set(image_libraries)
if(JPEG_FOUND AND PNG_FOUND)
  set(image_tests annotations_test.cpp image_codec_test.cpp image_folders_test.cpp image_import_test.cpp image_kinds_test.cpp images_test.cpp)
  set(image_libraries JPEG::JPEG PNG::PNG)
  if(TIFF_FOUND AND WEBP_FOUND AND BMP_FOUND)
    list(APPEND image_tests image_formats_test.cpp)
    list(APPEND image_libraries TIFF::TIFF PkgConfig::WEBP)
  endif()
endif()
lockstep_test(
  data_import
  SOURCES ${image_tests} columns_test.cpp damaged_files_test.cpp import_cifar_test.cpp import_hdf5_test.cpp import_idx_test.cpp
          import_odd_test.cpp import_test.cpp import_text_test.cpp json_lines_test.cpp label_text_test.cpp noise_test.cpp numpy_test.cpp
          statistics_test.cpp table_test.cpp text_encodings_test.cpp token_files_test.cpp weather_set_test.cpp weather_test.cpp
  LINKS ${image_libraries} LibLZMA::LibLZMA PkgConfig::LIBZIP PkgConfig::ZSTD ZLIB::ZLIB lockstep::data)

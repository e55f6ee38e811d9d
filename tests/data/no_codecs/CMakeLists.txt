# Replaces the image codecs by those of a build without their libraries.
set(codecs codec.cpp no_bmp.cpp no_jpeg.cpp no_png.cpp no_tiff.cpp no_webp.cpp)
list(TRANSFORM codecs PREPEND ${PROJECT_SOURCE_DIR}/data/codec/)
lockstep_test(
  data_no_codecs
  UNSANITIZED ${codecs} codec_absent_test.cpp
  LINKS lockstep::data)

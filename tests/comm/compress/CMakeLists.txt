lockstep_test(
  comm_compress
  THREADS audit_test.cpp
          compress_bitmap_test.cpp compress_conformance_test.cpp compress_lab.cpp compress_laws_test.cpp compress_math_test.cpp
          compress_momentum_test.cpp compress_select_test.cpp normalised_test.cpp planned_dense_test.cpp
  SOURCES audit_limits_test.cpp audit_sample_test.cpp auto_choice_rules_test.cpp auto_choice_test.cpp
          compress_codec_test.cpp compress_released_test.cpp message_codec_test.cpp
  LINKS lockstep::comm lockstep_test_compress)

# The example of the manual.
set(page ${PROJECT_SOURCE_DIR}/docs/architecture.md)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${page})
file(READ ${page} text)
string(REGEX MATCH "// comm/compress/ternary[^`]*" example "${text}")
file(CONFIGURE OUTPUT manual_compressor.inc CONTENT "@example@" @ONLY)
lockstep_test(comm_manual SOURCES manual_example_test.cpp LINKS lockstep::comm lockstep_test_compress)
target_include_directories(test_comm_manual PRIVATE ${PROJECT_BINARY_DIR})

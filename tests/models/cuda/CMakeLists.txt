# The operations on CUDA against the reference, on whatever GPU is visible.
lockstep_test(
  models_cuda
  LABELS gpu
  SOURCES ${op_case_sources}
          dropped_attention_test.cpp
          fp8_test.cpp
          gpt2_test.cpp
          image_ops_test.cpp
          layer_norm_test.cpp
          models_test.cpp
          ops_test.cpp
          speed_test.cpp
          wide_loss_test.cpp
          ../../support/ops/train_once.cpp
  LINKS lockstep::models)
target_include_directories(test_models_cuda PRIVATE ${CMAKE_CURRENT_SOURCE_DIR}/..)

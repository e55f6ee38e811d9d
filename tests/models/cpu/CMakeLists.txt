lockstep_test(
  models_cpu
  UNSANITIZED cpu_batch_norm_test.cpp cpu_layer_norm_test.cpp cpu_models_test.cpp cpu_odd_sizes_test.cpp cpu_ops_test.cpp cpu_rows_test.cpp
              cpu_wide_loss_test.cpp cpu_winograd_test.cpp
  SOURCES cpu_tiled_convolution_test.cpp
  LINKS lockstep::models lockstep_test_ops)

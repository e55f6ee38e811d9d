lockstep_test(
  models_cuda
  LABELS gpu
  UNSANITIZED dropped_attention_test.cpp fp8_test.cpp gpt2_test.cpp image_ops_test.cpp layer_norm_test.cpp models_test.cpp ops_test.cpp
              speed_test.cpp wide_loss_test.cpp
  LINKS lockstep::analysis lockstep_test_ops)

lockstep_test(
  trainer_cuda
  LABELS gpu
  UNSANITIZED graph_heads_test.cpp optimizer_test.cpp stored_images_test.cpp training_test.cpp
  LINKS lockstep::trainer lockstep_test_support)

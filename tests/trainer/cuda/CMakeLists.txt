# Optimizers, the step and whole small runs on a GPU, beside the same on the host.
lockstep_test(
  trainer_cuda
  LABELS gpu
  SOURCES optimizer_test.cpp stored_images_test.cpp training_test.cpp ../../support/tiny_run.cpp
  LINKS lockstep::trainer)

lockstep_test(
  trainer_weights
  THREADS copied_run_test.cpp pretrained_test.cpp weights_test.cpp
  SOURCES fine_tune_weights_test.cpp safetensors_damage_test.cpp safetensors_test.cpp torch_file_test.cpp weight_file_test.cpp
          weight_names_test.cpp weights_models_test.cpp
  UNSANITIZED resnet20_test.cpp
  LINKS LibLZMA::LibLZMA ZLIB::ZLIB lockstep::trainer lockstep_test_support)

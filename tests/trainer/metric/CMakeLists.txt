lockstep_test(
  trainer_metric
  THREADS climate_test.cpp confusion_test.cpp examples_test.cpp large_sum_test.cpp metric_fit_test.cpp output_places_test.cpp
          predictions_test.cpp test_time_augmentation_test.cpp
  SOURCES average_precision_test.cpp metric_test.cpp
  UNSANITIZED evaluation_files_test.cpp
  LINKS ZLIB::ZLIB lockstep::trainer lockstep_hdf5 lockstep_test_support)

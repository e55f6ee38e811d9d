lockstep_test(
  trainer_checkpoint
  THREADS changed_resume_test.cpp checkpoint_test.cpp elastic_resume_test.cpp manifest_test.cpp periodic_checkpoint_test.cpp
          many_ranks_test.cpp rescue_test.cpp resume_test.cpp run_lock_test.cpp saving_test.cpp survivor_test.cpp
  SOURCES last_exchange_test.cpp state_file_test.cpp
  LINKS lockstep::trainer lockstep_test_compress lockstep_test_support)

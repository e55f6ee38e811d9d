lockstep_test(
  comm_allreduce
  THREADS allreduce_threads_test.cpp autotune_cache_test.cpp autotune_test.cpp reproducible_test.cpp traffic_test.cpp tree_test.cpp
  SOURCES collectives_page_test.cpp cost_model_test.cpp peer_segments_test.cpp schedule_cost_test.cpp schedule_placed_test.cpp
          schedule_test.cpp stages_test.cpp
  LINKS lockstep::comm lockstep_test_threads)

lockstep_test(
  comm
  THREADS buckets_test.cpp chunks_test.cpp collective_plans_test.cpp conformance.cpp deadline_length_test.cpp device_messages_test.cpp
          exchange_test.cpp exchanges_test.cpp group_test.cpp shared_counter_test.cpp shared_test.cpp simulated_link_test.cpp threads_test.cpp
          copies/copies_test.cpp lanes/group_choice_test.cpp lanes/protocol_test.cpp ledger_test.cpp waiting_test.cpp
  SOURCES copies/codec_test.cpp copies/slots_test.cpp lanes/job_choice_test.cpp lifeline_test.cpp named_test.cpp recorder_test.cpp report_test.cpp survey_test.cpp
  UNSANITIZED job_end_test.cpp
  LINKS lockstep::comm lockstep_test_threads)
add_executable(test_ending_ranks ending_ranks.cpp)
lockstep_use_profile(test_ending_ranks test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(test_ending_ranks PRIVATE lockstep::comm)
add_dependencies(test_comm test_ending_ranks)

add_subdirectory(allreduce)
add_subdirectory(compress)
add_subdirectory(forecast)
add_subdirectory(mpi)
if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()

# Schedules are judged in memory and on ranks as threads; the MPI binding under mpirun.
lockstep_test(
  comm_schedule
  LABELS sanitize threads
  SOURCES allreduce/peer_segments_test.cpp allreduce/reproducible_test.cpp allreduce/schedule_cost_test.cpp allreduce/schedule_placed_test.cpp allreduce/schedule_test.cpp
  ONE_THREAD allreduce/peer_segments_test.cpp allreduce/schedule_cost_test.cpp allreduce/schedule_placed_test.cpp allreduce/schedule_test.cpp
  LINKS lockstep::comm)
lockstep_test(
  comm_allreduce
  LABELS sanitize threads
  SOURCES allreduce/allreduce_threads_test.cpp buckets_test.cpp group_test.cpp allreduce/traffic_test.cpp
          allreduce/tree_test.cpp
  ALONE exchange_test.cpp exchanges_test.cpp
  LINKS lockstep::comm)
lockstep_test(
  comm_bench
  LABELS sanitize threads
  SOURCES ../tools/bench/bench_allreduce_test.cpp ../tools/bench/bench_averaging_test.cpp ../tools/bench/bench_format_test.cpp ../tools/bench/bench_pattern_test.cpp
          named_test.cpp
  ONE_THREAD ../tools/bench/bench_pattern_test.cpp named_test.cpp
  LINKS lockstep::comm nlohmann_json::nlohmann_json)
lockstep_test(
  comm_threads
  LABELS sanitize threads
  SOURCES conformance.cpp deadline_length_test.cpp device_messages_test.cpp collective_plans_test.cpp report_test.cpp
          threads_test.cpp waiting_test.cpp
  ONE_THREAD report_test.cpp
  LINKS lockstep::comm)
# Ranks as processes of their own, which ThreadSanitizer cannot follow.
lockstep_test(
  comm_diagnosis
  LABELS sanitize
  SOURCES lifeline_test.cpp recorder_test.cpp
  LINKS lockstep::comm nlohmann_json::nlohmann_json)
lockstep_test(
  comm_compress
  LABELS sanitize threads
  SOURCES compress/compress_bitmap_test.cpp compress/compress_codec_test.cpp compress/compress_conformance_test.cpp compress/compress_lab.cpp
          compress/compress_laws_test.cpp compress/compress_momentum_test.cpp ../support/compress_rig.cpp
          compress/compress_select_test.cpp
  ALONE compress/compress_math_test.cpp
  ONE_THREAD compress/compress_codec_test.cpp
  LINKS lockstep::comm)
lockstep_mpi_test(
  comm_compress_mpi
  RANKS 1 2 3 4
  SOURCES ../support/mpi_main.cpp mpi/compress_mpi_test.cpp ../support/compress_rig.cpp
  LINKS lockstep::comm)
lockstep_test(
  comm_autotune
  LABELS sanitize threads
  SOURCES allreduce/autotune_cache_test.cpp allreduce/autotune_test.cpp allreduce/collectives_page_test.cpp allreduce/cost_model_test.cpp
  ONE_THREAD allreduce/collectives_page_test.cpp allreduce/cost_model_test.cpp
  LINKS lockstep::comm)
target_compile_definitions(test_comm_autotune PRIVATE LOCKSTEP_SOURCE="${PROJECT_SOURCE_DIR}")
lockstep_test(
  comm_forecast
  LABELS sanitize threads
  SOURCES forecast/fabric_test.cpp forecast/measured_link_test.cpp forecast/wire_shares_test.cpp
  ALONE forecast/plain_time_test.cpp forecast/planned_messages_test.cpp forecast/virtual_time_test.cpp
  ONE_THREAD forecast/fabric_test.cpp forecast/measured_link_test.cpp forecast/plain_time_test.cpp forecast/virtual_time_test.cpp forecast/wire_shares_test.cpp
  LINKS lockstep::comm)
lockstep_test(
  comm_shared
  LABELS sanitize threads
  SOURCES shared_counter_test.cpp shared_test.cpp
  LINKS lockstep::comm)
lockstep_mpi_test(
  comm_mpi
  RANKS 1 2 3 4
  SOURCES ../support/mpi_main.cpp conformance.cpp mpi/mpi_test.cpp
  LINKS lockstep::comm)
lockstep_mpi_test(
  comm_allreduce_mpi
  RANKS 1 2 3 4
  SOURCES ../support/mpi_main.cpp mpi/allreduce_mpi_test.cpp
  LINKS lockstep::comm)

# comm_mpi with every message in many pieces, as those above 1 GiB are.
add_test(NAME mpi.comm_mpi_pieces.3 COMMAND ${MPIEXEC_EXECUTABLE} --oversubscribe --bind-to none -n 3
                                            $<TARGET_FILE:test_comm_mpi> --piece-bytes=1000)
lockstep_mpi_properties(mpi.comm_mpi_pieces.3 3)

add_executable(test_ending_ranks ending_ranks.cpp)
target_link_libraries(test_ending_ranks PRIVATE lockstep::comm)
lockstep_test(
  comm_job_end
  LABELS mpi
  SOURCES job_end_test.cpp
  LINKS lockstep::comm)
target_compile_definitions(
  test_comm_job_end PRIVATE LOCKSTEP_MPIEXEC="${MPIEXEC_EXECUTABLE}"
                            LOCKSTEP_ENDING_RANKS="$<TARGET_FILE:test_ending_ranks>")
add_dependencies(test_comm_job_end test_ending_ranks)

if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()

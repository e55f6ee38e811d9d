lockstep_test(
  trainer_cuda
  LABELS gpu
  UNSANITIZED changing_share_test.cpp failed_step_test.cpp graph_heads_test.cpp optimizer_test.cpp relaxed_rules_test.cpp
              stored_images_test.cpp training_test.cpp
  LINKS lockstep::trainer lockstep_test_ops lockstep_test_support)
if(LOCKSTEP_EMULATED_GPU)
  target_sources(test_trainer_cuda PRIVATE emulated_hardware_test.cpp)
endif()

add_executable(test_surviving_ranks surviving_ranks.cpp)
lockstep_use_profile(test_surviving_ranks test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(test_surviving_ranks PRIVATE lockstep::trainer lockstep_test_support)
lockstep_add_to_group(gpu_tests test_surviving_ranks)
function(lockstep_survivor_test transport algorithm graph)
  set(test mpi.survivors.${transport}.${algorithm}.graph_${graph})
  add_test(NAME ${test} COMMAND ${MPIEXEC_EXECUTABLE} --bind-to none -n 3 $<TARGET_FILE:test_surviving_ranks> ${test}.ranks
                                run.deadline_s=10 transport.name=${transport} allreduce.name=${algorithm} device.cuda.graph=${graph})
  lockstep_mpi_properties(${test} 3 gpu)
  set_tests_properties(${test} PROPERTIES PASS_REGULAR_EXPRESSION "all ranks kept" SKIP_REGULAR_EXPRESSION "skipped: " TIMEOUT 150)
endfunction()
lockstep_survivor_test(mpi ring off)
lockstep_survivor_test(mpi peer on)
lockstep_survivor_test(nccl library on)
lockstep_survivor_test(nccl ring off)

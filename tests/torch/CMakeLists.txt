# The tests use the python3 on PATH at test time, and are skipped if it lacks PyTorch.
if(NOT TARGET lockstep OR LOCKSTEP_SANITIZE OR LOCKSTEP_EMULATED_GPU)
  return() # Python cannot load a sanitized library; .ci/stage/simulated-gpu runs PyTorch with the emulated build
endif()

# lockstep_torch_test(test device label PYTEST_ARGUMENT...)
function(lockstep_torch_test test device label)
  add_test(NAME ${test} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run.sh ${ARGN})
  lockstep_mpi_properties(${test} 1)
  # These are the longest tests, so they start first.
  set_tests_properties(${test} PROPERTIES LABELS ${label} SKIP_RETURN_CODE 77 COST 200)
  set_property(TEST ${test} APPEND PROPERTY ENVIRONMENT LOCKSTEP_PROGRAM=$<TARGET_FILE:lockstep> LOCKSTEP_DEVICE=${device})
endfunction()

file(GLOB files CONFIGURE_DEPENDS test_*.py)
if(LOCKSTEP_CUDA)
  foreach(file IN LISTS files)
    string(REGEX REPLACE "^.*/test_(.*)\\.py$" "\\1" name ${file})
    lockstep_torch_test(torch.${name}.cuda cuda gpu ${file})
  endforeach()
endif()
if(NOT dnnl_FOUND)
  return()
endif()

set(slow_file ${PROJECT_SOURCE_DIR}/tests/slow.txt)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${slow_file})

# Takes those of `files` that match test_<names>.py for one pytest process, since importing PyTorch takes longer than most tests.
function(lockstep_torch_group group names)
  set(taken ${files})
  list(FILTER taken INCLUDE REGEX "/test_(${names})\\.py$")
  list(REMOVE_ITEM files ${taken})
  set(files ${files} PARENT_SCOPE)
  lockstep_torch_test(torch.${group} cpu torch -m "not slow" ${taken})

  list(TRANSFORM taken REPLACE "^.*/" "" OUTPUT_VARIABLE own)
  list(JOIN own "|" own)
  file(STRINGS ${slow_file} slow_lines REGEX "^(${own}) ")
  if(slow_lines)
    lockstep_torch_test(torch.${group}.slow cpu torch -m slow ${taken})
  endif()
endfunction()

# A group's name starts with its route: see `./test.sh --route`.
lockstep_torch_group(base "search|torch_private.*|old_.*|swallowed")
lockstep_torch_group(loop "own_loop|horovod_calls")
lockstep_torch_group(base.options "every_setting|compressed_plans")
lockstep_torch_group(run.supervision "run_supervision")
lockstep_torch_group(run.failures "run_(deadlocks|deaths|nonfinite|stop_requests)")
lockstep_torch_group(run.check "run_check.*")
lockstep_torch_group(run.restarts "run_(finder.*|frozen|job|privacy|record|restart)")
lockstep_torch_group(run.starts "run_(bundle|caches|interpreter|sites|stage|staging|starts)")
lockstep_torch_group(run.diagnosis "run_(diagnosis|lines|mistakes|patches|progress|scale|warnings|watch)")
lockstep_torch_group(run "run.*")
lockstep_torch_group(train.libraries "architectures|departures|examples|host_work|lightning.*|transformers_losses|user_models")
lockstep_torch_group(train.data "data_.*|scientific_.*|evaluation_settings|split_metrics")
lockstep_torch_group(train.state ".*state|own_optimizer|recipe_features|kept_code|survivor|asynchronous|compressed_rules")
lockstep_torch_group(train.checks "bad_input|check|check_reference|split_check")
lockstep_torch_group(train ".*")

# The tests that run on tests/simulated_gpu.
add_test(NAME torch.gpu COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/gpu/run.sh -m "not slow")
add_test(NAME torch.gpu.slow COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/gpu/run.sh -m slow)
foreach(test torch.gpu torch.gpu.slow)
  lockstep_mpi_properties(${test} 1)
  set_tests_properties(${test} PROPERTIES LABELS torch SKIP_RETURN_CODE 77 COST 200)
  set_property(TEST ${test} APPEND PROPERTY ENVIRONMENT LOCKSTEP_PROGRAM=$<TARGET_FILE:lockstep>)
endforeach()

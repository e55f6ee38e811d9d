# One test per pytest file. They use the python3 on PATH at test time, and are skipped if it lacks PyTorch.
if(NOT TARGET lockstep OR LOCKSTEP_SANITIZE OR LOCKSTEP_EMULATED_GPU)
  return() # Python cannot load a sanitized library, and PyTorch cannot use the emulated GPU
endif()

function(lockstep_torch_test test file device label)
  add_test(NAME ${test} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/run.sh ${file})
  lockstep_mpi_properties(${test} 1)
  set_tests_properties(${test} PROPERTIES LABELS ${label} SKIP_RETURN_CODE 77 TIMEOUT 1200)
  set_property(TEST ${test} APPEND PROPERTY ENVIRONMENT LOCKSTEP_PROGRAM=$<TARGET_FILE:lockstep> LOCKSTEP_DEVICE=${device})
endfunction()

file(GLOB files CONFIGURE_DEPENDS test_*.py)
foreach(file IN LISTS files)
  string(REGEX REPLACE "^.*/test_(.*)\\.py$" "\\1" name ${file})
  if(dnnl_FOUND)
    lockstep_torch_test(torch.${name} ${file} cpu torch)
  endif()
  if(LOCKSTEP_CUDA)
    lockstep_torch_test(torch.${name}.cuda ${file} cuda gpu)
    set_tests_properties(torch.${name}.cuda PROPERTIES COST 200) # the longest GPU tests start first
  endif()
endforeach()

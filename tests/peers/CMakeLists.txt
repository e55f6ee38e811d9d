# Compares the built-in models with PyTorch's. Skipped (77) unless the python3 on PATH at test time has tests/torch/requirements.txt.
function(lockstep_peers_test test part)
  add_test(NAME ${test} COMMAND sh -c "command -v python3 >/dev/null || exit 77; exec python3 \"$@\"" sh
                                ${CMAKE_CURRENT_SOURCE_DIR}/same_models.py $<TARGET_FILE:lockstep> --quick --part ${part})
  set_tests_properties(${test} PROPERTIES LABELS peers SKIP_RETURN_CODE 77 TIMEOUT ${LOCKSTEP_TEST_TIMEOUT} PROCESSORS 2)
endfunction()
lockstep_peers_test(peers.same_models short)
lockstep_peers_test(peers.same_models.slow further)

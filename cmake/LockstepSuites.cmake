# Included by CTest: registers each suite of a GoogleTest program as one test, because most cases take less time than starting a process.
# Environment:
#   LOCKSTEP_EACH_CASE=1   register every case instead, so that `ctest -R` can select it
#   LOCKSTEP_SKIP_CASES    GoogleTest patterns of cases to omit, separated by colons
function(lockstep_add_suites name program labels)
  set(skipped "-$ENV{LOCKSTEP_SKIP_CASES}")
  execute_process(COMMAND "${program}" --gtest_list_tests "--gtest_filter=*${skipped}" OUTPUT_VARIABLE listing RESULT_VARIABLE status)
  if(NOT status EQUAL 0)
    add_test(${name}.NOT_BUILT "${program}" --gtest_list_tests)
    set_tests_properties(${name}.NOT_BUILT PROPERTIES LABELS "${labels}")
    return()
  endif()
  string(REGEX REPLACE " *#[^\n]*" "" listing "${listing}") # printed parameters
  string(REPLACE "\n" ";" lines "${listing}")
  set(each_case "$ENV{LOCKSTEP_EACH_CASE}")
  foreach(line IN LISTS lines)
    if(line MATCHES "^([^ ]+)\\.$")
      set(suite ${CMAKE_MATCH_1})
      if(each_case)
        continue()
      endif()
      set(test ${name}.${suite})
      set(filter ${suite}.*)
    elseif(each_case AND line MATCHES "^  ([^ ]+)$")
      set(filter ${suite}.${CMAKE_MATCH_1})
      set(test ${name}.${filter})
    else()
      continue()
    endif()
    add_test(${test} "${program}" "--gtest_filter=${filter}${skipped}")
    # A test counts as skipped only if all its cases were, and nothing follows that list: no failure and no sanitizer report.
    set_tests_properties(
      ${test} PROPERTIES LABELS "${labels}" TIMEOUT 1200 SKIP_REGULAR_EXPRESSION
                         "\\[  PASSED  \\] 0 tests.\n\\[  SKIPPED \\] [0-9]+ tests?, listed below:\n(\\[  SKIPPED \\] [^\n]*\n)+$")
  endforeach()
endfunction()

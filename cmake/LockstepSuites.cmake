# Included by CTest: registers each suite of a GoogleTest program as one test, because most cases take less time than starting a process.
# The cases that tests/slow.txt lists form a second test, SUITE.slow.
# Environment:
#   LOCKSTEP_EACH_CASE=1   register every case instead, so that `ctest -R` can select it
#   LOCKSTEP_SKIP_CASES    GoogleTest patterns of cases to omit, separated by colons
set(lockstep_slow_file "${CMAKE_CURRENT_LIST_DIR}/../tests/slow.txt")

# Sets `out` to the names Suite.case in the output of --gtest_list_tests.
function(lockstep_parse_cases out listing)
  string(REGEX REPLACE " *#[^\n]*" "" listing "${listing}") # printed parameters
  string(REPLACE "\n" ";" lines "${listing}")
  set(cases)
  foreach(line IN LISTS lines)
    if(line MATCHES "^([^ ]+)\\.$")
      set(suite ${CMAKE_MATCH_1})
    elseif(line MATCHES "^  ([^ ]+)$")
      list(APPEND cases ${suite}.${CMAKE_MATCH_1})
    endif()
  endforeach()
  set(${out} "${cases}" PARENT_SCOPE)
endfunction()

# Sets `out` to those `cases` of program `name` that are slow. `complete` says that no case of the program is left out.
function(lockstep_slow_cases out name cases complete)
  set(slow)
  file(STRINGS "${lockstep_slow_file}" lines REGEX "^${name} ")
  foreach(line IN LISTS lines)
    string(REPLACE "." "\\." words "${line}")
    string(REPLACE "*" ".*" words "${words}")
    string(REGEX MATCHALL "[^ ]+" words "${words}")
    list(POP_FRONT words program pattern)
    set(matching ${cases})
    list(FILTER matching INCLUDE REGEX "^${pattern}$")
    list(JOIN matching "\n" text)
    foreach(parameter IN LISTS words)
      if(complete AND text AND NOT "${text}\n" MATCHES "/${parameter}\n")
        message(FATAL_ERROR "tests/slow.txt: no case has the parameter ${parameter}: ${line}")
      endif()
      list(FILTER matching EXCLUDE REGEX "/${parameter}$")
    endforeach()
    list(APPEND slow ${matching})
  endforeach()
  set(${out} "${slow}" PARENT_SCOPE)
endfunction()

function(lockstep_add_cases test program labels filter)
  add_test(${test} "${program}" "--gtest_filter=${filter}")
  # A test counts as skipped only if all its cases were, and nothing follows that list: no failure and no sanitizer report.
  set_tests_properties(
    ${test} PROPERTIES LABELS "${labels}" TIMEOUT ${lockstep_timeout} SKIP_REGULAR_EXPRESSION
                       "\\[  PASSED  \\] 0 tests.\n\\[  SKIPPED \\] [0-9]+ tests?, listed below:\n(\\[  SKIPPED \\] [^\n]*\n)+$")
endfunction()

function(lockstep_add_suites name program labels)
  set(skipped "$ENV{LOCKSTEP_SKIP_CASES}")
  execute_process(COMMAND "${program}" --gtest_list_tests "--gtest_filter=*-${skipped}" OUTPUT_VARIABLE listing RESULT_VARIABLE status)
  if(NOT status EQUAL 0)
    add_test(${name}.NOT_BUILT "${program}" --gtest_list_tests)
    set_tests_properties(${name}.NOT_BUILT PROPERTIES LABELS "${labels}")
    return()
  endif()
  lockstep_parse_cases(cases "${listing}")
  if("$ENV{LOCKSTEP_EACH_CASE}" STREQUAL "1")
    foreach(case IN LISTS cases)
      lockstep_add_cases(${name}.${case} "${program}" "${labels}" ${case})
    endforeach()
    return()
  endif()

  set(complete 1)
  if(skipped OR labels MATCHES "threads") # ThreadSanitizer's build has fewer rank counts
    set(complete 0)
  endif()
  lockstep_slow_cases(slow ${name} "${cases}" ${complete})
  list(TRANSFORM cases REPLACE "\\..*" "" OUTPUT_VARIABLE suites)
  list(REMOVE_DUPLICATES suites)
  list(REMOVE_ITEM cases "" ${slow})
  foreach(suite IN LISTS suites)
    set(slow_filter ${slow})
    list(FILTER slow_filter INCLUDE REGEX "^${suite}\\.")
    list(JOIN slow_filter ":" slow_filter)
    if(slow_filter)
      lockstep_add_cases(${name}.${suite}.slow "${program}" "${labels}" ${slow_filter})
    endif()
    if(";${cases}" MATCHES ";${suite}\\.")
      lockstep_add_cases(${name}.${suite} "${program}" "${labels}" "${suite}.*-${slow_filter}:${skipped}")
    endif()
  endforeach()
endfunction()

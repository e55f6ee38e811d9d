# How tests are compiled and registered: one GoogleTest program per directory, one CTest test per suite.

# A timeout only guards against hangs. The longest test must meet it on a machine that is ten times slower than an idle one.
set(LOCKSTEP_TEST_TIMEOUT 7200 CACHE STRING "Seconds after which CTest ends a test")

# Test code is not optimised: it takes longer to compile than to run. For the same reason AddressSanitizer builds omit some checks of the
# tests' own pointers and locals. The libraries under test keep all of them.
# Assertions contain __FILE__, which must be the same in every checkout for a compiler cache to share the objects.
set(test_options -O0 "-fmacro-prefix-map=${PROJECT_SOURCE_DIR}/=")
if(LOCKSTEP_SANITIZE STREQUAL "address")
  list(APPEND test_options -fno-sanitize=null,alignment,vptr,pointer-overflow,object-size,nonnull-attribute -fno-sanitize-address-use-after-scope)
endif()
if(LOCKSTEP_UNITY_SIZE GREATER 36)
  set(LOCKSTEP_UNITY_SIZE 36) # test sources are longer, and are edited more often
endif()
set(CMAKE_POSITION_INDEPENDENT_CODE OFF) # so that programs and libraries can share one precompiled header
lockstep_profile(test OPTIONS ${test_options} LINKS GTest::gtest nlohmann_json::nlohmann_json HEADERS <random> <gtest/gtest.h> <nlohmann/json.hpp>)
target_compile_definitions(
  lockstep_test_options
  INTERFACE LOCKSTEP_TEST_CPU=$<BOOL:${dnnl_FOUND}>
            LOCKSTEP_TEST_SANITIZED=$<BOOL:${LOCKSTEP_SANITIZE}>
            LOCKSTEP_TEST_DEVICE="$<IF:$<BOOL:${dnnl_FOUND}>,cpu,reference>")

set(LOCKSTEP_REFERENCE_DATA "../shared/data" CACHE STRING "Directory of the tests' reference data, absolute or relative to the source tree")
cmake_path(ABSOLUTE_PATH LOCKSTEP_REFERENCE_DATA BASE_DIRECTORY "${PROJECT_SOURCE_DIR}" OUTPUT_VARIABLE reference_data)
add_library(lockstep_test_paths STATIC "${PROJECT_SOURCE_DIR}/tests/support/paths.cpp")
target_link_libraries(lockstep_test_paths PRIVATE lockstep_compile)
target_compile_definitions(
  lockstep_test_paths PRIVATE LOCKSTEP_SOURCE_DIR="${PROJECT_SOURCE_DIR}" LOCKSTEP_BUILD_DIR="${PROJECT_BINARY_DIR}"
                              LOCKSTEP_REFERENCE_DATA="${reference_data}" LOCKSTEP_MPIEXEC="${MPIEXEC_EXECUTABLE}")
target_link_libraries(lockstep_test_options INTERFACE lockstep_test_paths)

# Makes target `group` build `program`.
function(lockstep_add_to_group group program)
  if(NOT TARGET ${group})
    add_custom_target(${group})
  endif()
  add_dependencies(${group} ${program})
endfunction()

# lockstep_test(name [THREADS ...] [SOURCES ...] [UNSANITIZED ...] LINKS ... [LABELS gpu] [RANKS 1 2]): the program test_<name>.
#   THREADS      run under ThreadSanitizer and AddressSanitizer
#   SOURCES      single-threaded: run under AddressSanitizer
#   UNSANITIZED  run under neither: they need MPI, oneDNN or a GPU, or take too long
#   RANKS        the whole program runs under mpirun, once for each number of ranks
# Targets sanitize_tests and thread_tests build the sanitized programs, sanitize_tests_comm and so on those of one top-level directory.
function(lockstep_test name)
  cmake_parse_arguments(arg "" "" "THREADS;SOURCES;UNSANITIZED;LINKS;LABELS;RANKS" ${ARGN})
  set(sources ${arg_THREADS} ${arg_SOURCES} ${arg_UNSANITIZED})
  string(REGEX MATCH "^[a-z]+" layer ${name})
  set(groups)
  if(LOCKSTEP_SANITIZE STREQUAL "thread" AND arg_THREADS)
    set(sources ${arg_THREADS})
    set(groups thread_tests thread_tests_${layer})
    list(APPEND arg_LABELS threads)
  elseif(LOCKSTEP_SANITIZE STREQUAL "address" AND (arg_THREADS OR arg_SOURCES))
    set(sources ${arg_THREADS} ${arg_SOURCES})
    set(groups sanitize_tests sanitize_tests_${layer})
    list(APPEND arg_LABELS sanitize)
  elseif("gpu" IN_LIST arg_LABELS)
    set(groups gpu_tests)
    list(APPEND arg_LINKS lockstep_cuda_runtime)
  endif()

  add_executable(test_${name} ${sources})
  lockstep_use_profile(test_${name} test ${LOCKSTEP_JOIN_TESTS})
  target_link_libraries(test_${name} PRIVATE ${arg_LINKS} lockstep_sanitizer_defaults)
  # The linker keeps the first copy of each template instance, which should be an optimised one.
  target_link_options(test_${name} PRIVATE "LINKER:--whole-archive,$<TARGET_FILE:lockstep_core>,--no-whole-archive")
  foreach(group IN LISTS groups)
    lockstep_add_to_group(${group} test_${name})
  endforeach()

  if(arg_RANKS)
    target_link_libraries(test_${name} PRIVATE lockstep_mpi_main)
    foreach(ranks IN LISTS arg_RANKS)
      add_test(NAME mpi.${name}.${ranks} COMMAND ${MPIEXEC_EXECUTABLE} --bind-to none -n ${ranks} $<TARGET_FILE:test_${name}>)
      lockstep_mpi_properties(mpi.${name}.${ranks} ${ranks} ${arg_LABELS})
    endforeach()
    return()
  endif()
  target_link_libraries(test_${name} PRIVATE GTest::gtest_main)
  set(script "${CMAKE_CURRENT_BINARY_DIR}/test_${name}_suites.cmake")
  file(GENERATE OUTPUT "${script}" CONTENT "include([[${PROJECT_SOURCE_DIR}/cmake/LockstepSuites.cmake]])
set(lockstep_timeout ${LOCKSTEP_TEST_TIMEOUT})
lockstep_add_suites(${name} [[$<TARGET_FILE:test_${name}>]] [[${arg_LABELS}]])\n")
  set_property(DIRECTORY APPEND PROPERTY TEST_INCLUDE_FILES "${script}")
endfunction()

set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS "${CMAKE_CURRENT_LIST_DIR}/mpi_environment.sh")
file(STRINGS "${CMAKE_CURRENT_LIST_DIR}/mpi_environment.sh" mpi_environment REGEX "^export ")
string(REGEX MATCHALL "[^ ;]+=[^ ;]+" mpi_environment "${mpi_environment}")

# What mpirun is told in a test; it gets a directory of its own, for those that start and end at once would take a common one from
# each other.
function(lockstep_mpi_properties test ranks)
  set_tests_properties(
    ${test}
    PROPERTIES
      LABELS "mpi;${ARGN}"
      TIMEOUT ${LOCKSTEP_TEST_TIMEOUT}
      PROCESSORS ${ranks}
      ENVIRONMENT
      "${mpi_environment};OMPI_MCA_pml=ob1;OMPI_MCA_btl=^tcp,ofi,openib,uct;OMP_NUM_THREADS=1;OMPI_MCA_orte_tmpdir_base=${CMAKE_CURRENT_BINARY_DIR}/${test}"
  )
endfunction()

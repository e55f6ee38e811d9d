# -DLOCKSTEP_BENCH=ON builds this into build/<preset>/bench.
# All-reduce beside Gloo, where it is installed (Debian's libgloo-dev).
find_path(GLOO_INCLUDE gloo/allreduce.h)
find_library(GLOO_LIBRARY gloo)
if(GLOO_INCLUDE AND GLOO_LIBRARY)
  add_executable(bench_allreduce_gloo allreduce_gloo.cpp)
  target_include_directories(bench_allreduce_gloo SYSTEM PRIVATE ${GLOO_INCLUDE})
  target_link_libraries(bench_allreduce_gloo PRIVATE lockstep::comm ${GLOO_LIBRARY})
else()
  message(STATUS "Gloo is not installed (libgloo-dev): no bench_allreduce_gloo")
endif()

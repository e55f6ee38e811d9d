# Tests mirror the tree. Logic runs on ranks-as-threads inside one process; the binding runs under mpirun.
find_package(GTest REQUIRED)
include(GoogleTest)
include(LockstepTests)

# Every test program with label `sanitize`: what the asan preset builds.
add_custom_target(sanitize_tests)
# Every test program with label `threads`, whose code runs on several threads: what the tsan preset builds.
add_custom_target(thread_tests)
# Every test program with label `gpu`.
add_custom_target(gpu_tests)

add_subdirectory(core)
add_subdirectory(comm)
add_subdirectory(data)
add_subdirectory(models)
add_subdirectory(slurm)
add_subdirectory(trainer)
add_subdirectory(tools/doctor)
add_subdirectory(tools/scaling)
add_subdirectory(cli)
add_subdirectory(project)
add_subdirectory(cluster)
add_subdirectory(peers)
add_subdirectory(devices)

# Toolchain file for 64-bit Arm Linux. It reads the environment:
#   CC, CXX                   the cross compilers
#   LOCKSTEP_AARCH64_PREFIX   the prefix with the aarch64 libraries; those of the build machine are ignored
set(CMAKE_SYSTEM_NAME Linux)
set(CMAKE_SYSTEM_PROCESSOR aarch64)
set(CMAKE_LIBRARY_ARCHITECTURE aarch64-linux-gnu)

set(target_prefix "$ENV{LOCKSTEP_AARCH64_PREFIX}")
if(NOT IS_DIRECTORY "${target_prefix}")
  message(FATAL_ERROR "Set LOCKSTEP_AARCH64_PREFIX to the prefix with the aarch64 libraries")
endif()
list(APPEND CMAKE_FIND_ROOT_PATH "${target_prefix}")
set(CMAKE_FIND_ROOT_PATH_MODE_PROGRAM NEVER)
foreach(kind INCLUDE LIBRARY PACKAGE)
  set(CMAKE_FIND_ROOT_PATH_MODE_${kind} ONLY)
endforeach()
set(ENV{PKG_CONFIG_LIBDIR} "${target_prefix}/lib/pkgconfig")
set(HDF5_C_COMPILER_EXECUTABLE "" CACHE FILEPATH "Empty, because h5cc would report the library of the build machine")
foreach(kind EXE MODULE SHARED)
  set(CMAKE_${kind}_LINKER_FLAGS_INIT "-L${target_prefix}/lib -Wl,-rpath,${target_prefix}/lib,-rpath-link,${target_prefix}/lib")
endforeach()

# The installation runs the executable, to print its manual page. QEMU_LD_PREFIX names the directory with its C library.
if(NOT CMAKE_HOST_SYSTEM_PROCESSOR STREQUAL "aarch64")
  find_program(CMAKE_CROSSCOMPILING_EMULATOR NAMES qemu-aarch64 qemu-aarch64-static REQUIRED)
endif()

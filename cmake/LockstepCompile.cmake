# How every target of the project is compiled.

set(CMAKE_CXX_STANDARD 23)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_CXX_EXTENSIONS OFF)
set(CMAKE_CXX_SCAN_FOR_MODULES OFF) # there are none, and the scan preprocesses every source again
set(CMAKE_POSITION_INDEPENDENT_CODE ON)

add_library(lockstep_compile INTERFACE)
target_include_directories(lockstep_compile INTERFACE "${PROJECT_SOURCE_DIR}")
# No fused multiply-add: two ranks that add the same numbers must get the same bits.
target_compile_options(
  lockstep_compile
  INTERFACE $<$<COMPILE_LANGUAGE:CXX>:-Wall
            -Wextra
            -Wpedantic
            -Wshadow
            -Wnon-virtual-dtor
            # Designated initialisers leave the rest at their defaults on purpose.
            -Wno-missing-field-initializers
            -ffp-contract=off
            # Nobody reads errno after sqrt, and setting it keeps loops from becoming vector code.
            -fno-math-errno
            # Likewise the floating-point exception flags. Neither option changes a result.
            -fno-trapping-math
            # Otherwise our copies of inline functions replace those within libstdc++.
            -fvisibility-inlines-hidden
            # Some dependencies add it, and a precompiled header is valid only with the same setting.
            -pthread>)
# By default g++ starts collecting garbage at 128 MiB, which costs an eighth of the compile time.
target_compile_options(lockstep_compile INTERFACE $<$<COMPILE_LANG_AND_ID:CXX,GNU>:--param=ggc-min-heapsize=786432>)
# Clang warns of every LOCKSTEP_IVDEP loop that it has unrolled or left scalar.
target_compile_options(lockstep_compile INTERFACE $<$<COMPILE_LANG_AND_ID:CXX,Clang,IntelLLVM>:-Wno-pass-failed>)
if(LOCKSTEP_WERROR)
  target_compile_options(lockstep_compile INTERFACE $<$<COMPILE_LANGUAGE:CXX>:-Werror>)
endif()

if(LOCKSTEP_SANITIZE STREQUAL "address")
  set(sanitize_flags -fsanitize=address,undefined -fno-sanitize-recover=undefined -fno-omit-frame-pointer)
elseif(LOCKSTEP_SANITIZE STREQUAL "thread")
  # g++ warns that the sanitizer ignores fences. Ours order memory between processes, which it does not observe.
  set(sanitize_flags -fsanitize=thread -fno-omit-frame-pointer $<$<CXX_COMPILER_ID:GNU>:-Wno-tsan>)
elseif(LOCKSTEP_SANITIZE)
  message(FATAL_ERROR "LOCKSTEP_SANITIZE is '${LOCKSTEP_SANITIZE}'; it takes 'address', 'thread' or nothing")
endif()
if(sanitize_flags)
  target_compile_options(lockstep_compile INTERFACE $<$<COMPILE_LANGUAGE:CXX>:${sanitize_flags}>)
  target_link_options(lockstep_compile INTERFACE ${sanitize_flags})
endif()

# core/cpu_dispatch.h: clones of hot loops per instruction set. Instrumented builds omit them to compile faster.
include(CheckCXXSymbolExists)
check_cxx_symbol_exists(__x86_64__ "" LOCKSTEP_X86_64)
set(target_clones 0)
if(NOT LOCKSTEP_X86_64)
  message(STATUS "CPU kernels: default vectors of ${CMAKE_SYSTEM_PROCESSOR}; oneDNN computes all convolutions")
  # Plain char is unsigned on Arm. Text and file formats must be parsed as on x86-64.
  target_compile_options(lockstep_compile INTERFACE $<$<COMPILE_LANGUAGE:CXX>:-fsigned-char>)
elseif(LOCKSTEP_SANITIZE OR LOCKSTEP_COVERAGE)
  message(STATUS "CPU kernels: SSE2 only, because this build is instrumented")
else()
  message(STATUS "CPU kernels: AVX-512, AVX2 or SSE2, selected at run time")
  set(target_clones 1)
endif()
target_compile_definitions(lockstep_compile INTERFACE LOCKSTEP_TARGET_CLONES=${target_clones})

if(LOCKSTEP_COVERAGE)
  target_compile_options(lockstep_compile INTERFACE $<$<COMPILE_LANGUAGE:CXX>:--coverage -fprofile-update=atomic>)
  target_link_options(lockstep_compile INTERFACE --coverage)
endif()
if(LOCKSTEP_TIDY)
  find_program(LOCKSTEP_CLANG_TIDY clang-tidy REQUIRED)
  set(CMAKE_CXX_CLANG_TIDY "${LOCKSTEP_CLANG_TIDY}")
endif()

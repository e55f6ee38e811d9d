# How sources become libraries. Three measures keep the build short:
# - In a unity build many sources form one translation unit, so common templates are instantiated once. File-local names must therefore
#   be unique within a library.
# - Third-party headers are precompiled.
# - Only HOT sources, which loop over tensor elements or input bytes or run in every step, get the full optimisation of a release build.

# Large units take the least CPU time, but a unit of 104 sources is an eighth of the build, so more cores need smaller ones.
# The smaller size is that of the sanitizer presets, so CI compiles both.
include(ProcessorCount)
ProcessorCount(cores)
set(unity_size 104)
if(cores GREATER_EQUAL 8)
  set(unity_size 36)
endif()
set(LOCKSTEP_UNITY_SIZE ${unity_size} CACHE STRING "Sources per translation unit")
set(LOCKSTEP_COMMON_HEADERS
    <algorithm> <array> <atomic> <charconv> <chrono> <cmath> <condition_variable> <deque> <filesystem> <fstream> <functional> <map>
    <memory> <mutex> <numeric> <optional> <set> <span> <sstream> <string> <thread> <variant> <vector> <spdlog/fmt/fmt.h>)

# lockstep_profile(name [OPTIONS ...] [LINKS ...] [HEADERS ...]): compile options with a precompiled header of their own. A header is
# valid only at the optimisation level with which it was precompiled.
function(lockstep_profile name)
  cmake_parse_arguments(arg "" "" "OPTIONS;LINKS;HEADERS" ${ARGN})
  add_library(lockstep_${name}_options INTERFACE)
  target_link_libraries(lockstep_${name}_options INTERFACE lockstep_compile spdlog::spdlog ${arg_LINKS})
  # ccache needs -fpch-preprocess. The linkage warning is meant for headers, and g++ takes the sources of a unity build for headers.
  target_compile_options(lockstep_${name}_options INTERFACE ${arg_OPTIONS} "$<$<CXX_COMPILER_ID:GNU>:-fpch-preprocess;-Wno-subobject-linkage>" -Wno-error=invalid-pch)
  file(CONFIGURE OUTPUT "${PROJECT_BINARY_DIR}/empty.cpp" CONTENT "")
  add_library(lockstep_${name}_headers OBJECT EXCLUDE_FROM_ALL "${PROJECT_BINARY_DIR}/empty.cpp")
  target_link_libraries(lockstep_${name}_headers PRIVATE lockstep_${name}_options)
  target_precompile_headers(lockstep_${name}_headers PRIVATE ${LOCKSTEP_COMMON_HEADERS} ${arg_HEADERS})
endfunction()

# g++ limits inlining more strictly in large translation units. Aligned loops keep their speed when other code moves.
set(hot_options "$<$<AND:$<CONFIG:Release>,$<CXX_COMPILER_ID:GNU>>:--param=inline-unit-growth=70;-falign-loops=32>")
lockstep_profile(hot OPTIONS ${hot_options})
# These passes of -O1 lengthen the build, and mostly benefit loops.
set(omitted_passes -fno-ipa-modref -fno-tree-pta -fno-tree-bit-ccp -fno-tree-sink -fno-forward-propagate -fno-lifetime-dse)
lockstep_profile(general OPTIONS $<$<CONFIG:Release>:-O1> "$<$<AND:$<CONFIG:Release>,$<COMPILE_LANG_AND_ID:CXX,GNU>>:${omitted_passes}>"
                 $<$<BOOL:${LOCKSTEP_SANITIZE}>:-Og>
                 LINKS nlohmann_json::nlohmann_json HEADERS <nlohmann/json.hpp>)
if(OpenMP_CXX_FOUND)
  lockstep_profile(openmp OPTIONS ${hot_options} LINKS OpenMP::OpenMP_CXX)
else()
  lockstep_profile(openmp OPTIONS ${hot_options} -Wno-unknown-pragmas)
endif()

# Compiles `target` with a profile; if `unity` is true, as a unity build with the precompiled header.
function(lockstep_use_profile target profile unity)
  target_link_libraries(${target} PRIVATE lockstep_${profile}_options)
  if(NOT unity)
    return()
  endif()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE ${LOCKSTEP_UNITY_SIZE})
  target_precompile_headers(${target} REUSE_FROM lockstep_${profile}_headers)
endfunction()

# lockstep_sources(target group PROFILE hot SOURCES ... [LINKS ...]): adds sources to a library or program, as the object library
# <target>_<group>.
function(lockstep_sources target group)
  cmake_parse_arguments(arg "" "PROFILE" "SOURCES;LINKS" ${ARGN})
  if(NOT arg_SOURCES)
    return()
  endif()
  add_library(${target}_${group} OBJECT ${arg_SOURCES})
  target_link_libraries(${target}_${group} PRIVATE ${arg_LINKS})
  lockstep_use_profile(${target}_${group} ${arg_PROFILE} ${LOCKSTEP_JOIN_LIBRARY})
  target_sources(${target} PRIVATE $<TARGET_OBJECTS:${target}_${group}>)
  target_link_libraries(${target} PRIVATE ${arg_LINKS} $<LINK_ONLY:lockstep_${arg_PROFILE}_options>)
endfunction()

# lockstep_library(name SOURCES ... [HOT ...] [LINKS ...] [PRIVATE_LINKS ...]): the library lockstep::<name>.
function(lockstep_library name)
  cmake_parse_arguments(arg "" "" "SOURCES;HOT;LINKS;PRIVATE_LINKS" ${ARGN})
  add_library(lockstep_${name} STATIC)
  add_library(lockstep::${name} ALIAS lockstep_${name})
  target_link_libraries(lockstep_${name} PUBLIC lockstep_compile ${arg_LINKS})
  lockstep_sources(lockstep_${name} hot PROFILE hot SOURCES ${arg_HOT} LINKS ${arg_PRIVATE_LINKS})
  lockstep_sources(lockstep_${name} general PROFILE general SOURCES ${arg_SOURCES} LINKS ${arg_PRIVATE_LINKS})
endfunction()

# lockstep_embed_scripts(header namespace SCRIPTS ... CONSTANTS ...): generates `header` for the sources of this directory. It has the text
# of each shell script, from its first empty line on, as a constant in <namespace>::embedded.
function(lockstep_embed_scripts header namespace)
  cmake_parse_arguments(arg "" "" "SCRIPTS;CONSTANTS" ${ARGN})
  set(definitions "")
  foreach(script constant IN ZIP_LISTS arg_SCRIPTS arg_CONSTANTS)
    set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${script})
    file(READ ${script} text)
    string(FIND "${text}" "\n\n" start)
    math(EXPR start "${start} + 1")
    string(SUBSTRING "${text}" ${start} -1 text)
    string(APPEND definitions "constexpr auto ${constant} = R\"bash(${text})bash\";\n")
  endforeach()
  file(CONFIGURE OUTPUT ${header} CONTENT "#pragma once\nnamespace @namespace@::embedded {\n@definitions@}\n" @ONLY)
  include_directories(${CMAKE_CURRENT_BINARY_DIR})
endfunction()

# Allows fused multiply-add in a source whose time goes into long dot products. All CPUs with wide vectors round these alike.
# By default, g++ would not fuse a loop with a single accumulator, so a last row could round differently from the others.
function(lockstep_allow_fma source)
  set(options -ffp-contract=fast $<$<CXX_COMPILER_ID:GNU>:--param=avoid-fma-max-bits=0>)
  set_source_files_properties(${source} PROPERTIES COMPILE_OPTIONS "${options}" SKIP_PRECOMPILE_HEADERS ON)
endfunction()

# Marks the sources that list the available devices. They are compiled separately, so that all others are identical with and without
# CUDA and a compiler cache can share them.
function(lockstep_backend_registry)
  set_source_files_properties(${ARGN} PROPERTIES COMPILE_DEFINITIONS $<$<BOOL:${LOCKSTEP_CUDA}>:LOCKSTEP_WITH_CUDA=1>)
endfunction()

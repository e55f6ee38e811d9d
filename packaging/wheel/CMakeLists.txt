# The binaries of the wheel, which serves both MPI ABIs (packaging/wheel/README.md).
#
#   bin/lockstep                           the starter
#   lib/lockstep/liblockstep_loader.so     chooses an MPI library, and loads it and the liblockstep for its ABI
#   lib/lockstep/ABI/liblockstep.so.1      the C API and the sources that depend on MPI
#   lib/lockstep/liblockstep_core.so       everything else
#
# The CUDA wheel adds liblockstep_cuda.so.1 and liblockstep_core_cuda.so, which are the last two with CUDA.
add_library(lockstep_loader SHARED EXCLUDE_FROM_ALL cuda_search.cpp loader.cpp mpi_search.cpp)
target_link_libraries(lockstep_loader PRIVATE lockstep_compile ${CMAKE_DL_LIBS})
target_link_options(lockstep_loader PRIVATE "LINKER:--version-script=${CMAKE_CURRENT_SOURCE_DIR}/loader.map")
add_library(lockstep_starter OBJECT EXCLUDE_FROM_ALL starter.cpp)
target_link_libraries(lockstep_starter PUBLIC lockstep_compile lockstep_loader ${CMAKE_DL_LIBS})
if(NOT LOCKSTEP_WHEEL_MPI)
  return() # only the linters use these targets
endif()

set_target_properties(lockstep PROPERTIES SOURCES "" LINK_LIBRARIES lockstep_starter)
set_property(TARGET lockstep PROPERTY SOURCES $<TARGET_OBJECTS:lockstep_starter>)

# lockstep_wheel_library(target directory)
function(lockstep_wheel_library target directory)
  set_target_properties(${target} PROPERTIES LIBRARY_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}/${directory}")
  install(TARGETS ${target} LIBRARY DESTINATION ${directory} NAMELINK_SKIP)
  add_dependencies(lockstep ${target})
endfunction()
set_property(TARGET lockstep_loader PROPERTY EXCLUDE_FROM_ALL OFF)
lockstep_wheel_library(lockstep_loader lib/lockstep)

# The core and the library of an ABI call each other, so both export the namespace `lockstep`.
set(internal "LOCKSTEP_INTERNAL { global: _Z*8lockstep*; local: *; };\n")
file(READ "${PROJECT_SOURCE_DIR}/api/exports.map" exports)
string(REPLACE "local: *;" "" exports "${exports}")
file(CONFIGURE OUTPUT core.map CONTENT "${internal}")
file(CONFIGURE OUTPUT abi.map CONTENT "${exports}${internal}")

# lockstep_take_sources(room profile regex result): moves the matching sources of a library to the list `result`.
function(lockstep_take_sources room profile regex result)
  get_target_property(sources lockstep_${room}_${profile} SOURCES)
  set(taken ${sources})
  list(FILTER taken INCLUDE REGEX "${regex}")
  list(FILTER sources EXCLUDE REGEX "${regex}")
  set_property(TARGET lockstep_${room}_${profile} PROPERTY SOURCES ${sources})
  list(TRANSFORM taken PREPEND "${PROJECT_SOURCE_DIR}/${room}/")
  set(${result} ${${result}} ${taken} PARENT_SCOPE)
endfunction()

foreach(profile hot general)
  # peer_loss.cpp must precede libmpi in the lookup order of a C program, which the core does not.
  lockstep_take_sources(comm ${profile} "/(mpi(_.*)?|peer_loss)\\.cpp$" ${profile}_sources)
endforeach()
foreach(room core comm models trainer)
  lockstep_take_sources(${room} general "(^|/)backends\\.cpp$" registries) # see lockstep_backend_registry()
endforeach()
file(GLOB_RECURSE api_sources CONFIGURE_DEPENDS "${PROJECT_SOURCE_DIR}/api/*.cpp")

foreach(abi openmpi mpich)
  add_library(lockstep_${abi}_header INTERFACE)
  target_include_directories(lockstep_${abi}_header SYSTEM INTERFACE "${LOCKSTEP_WHEEL_MPI}/${abi}/include")
  target_compile_definitions(lockstep_${abi}_header INTERFACE OMPI_SKIP_MPICXX MPICH_SKIP_MPICXX)
  add_library(lockstep_${abi} STATIC)
  lockstep_sources(lockstep_${abi} hot PROFILE hot SOURCES ${hot_sources} LINKS lockstep_${abi}_header)
  lockstep_sources(lockstep_${abi} general PROFILE general SOURCES ${general_sources} LINKS lockstep_${abi}_header)
  lockstep_sources(lockstep_${abi} api PROFILE general SOURCES ${api_sources} LINKS lockstep_${abi}_header)
  target_compile_definitions(lockstep_${abi}_api PRIVATE LOCKSTEP_VERSION="${PROJECT_VERSION}")
endforeach()

# lockstep_wheel_variant(suffix [archive...]): a core with these additional archives, and its liblockstep for each ABI.
function(lockstep_wheel_variant suffix)
  set(core lockstep_common${suffix})
  add_library(${core} SHARED ${registries})
  set(archives core comm data models job trainer launch slurm analysis cli ${ARGN})
  list(TRANSFORM archives REPLACE ".+" "$<TARGET_FILE:lockstep_\\0>")
  list(JOIN archives "," archives)
  target_link_libraries(${core} PRIVATE lockstep::cli lockstep_general_options)
  target_link_options(${core} PRIVATE "LINKER:--whole-archive,${archives},--no-whole-archive" LINKER:-Bsymbolic-functions
                      "LINKER:--version-script=${CMAKE_CURRENT_BINARY_DIR}/core.map")
  set_target_properties(${core} PROPERTIES OUTPUT_NAME lockstep_core${suffix})
  lockstep_wheel_library(${core} lib/lockstep)
  foreach(abi openmpi mpich)
    set(library lockstep_${abi}_shared${suffix})
    add_library(${library} SHARED "${PROJECT_BINARY_DIR}/empty.cpp")
    file(GLOB libmpi "${LOCKSTEP_WHEEL_MPI}/${abi}/lib/libmpi.so.[0-9][0-9]")
    target_link_libraries(${library} PRIVATE "$<LINK_LIBRARY:WHOLE_ARCHIVE,lockstep_${abi}>" ${core} ${libmpi} ${CMAKE_DL_LIBS})
    target_link_options(${library} PRIVATE LINKER:--no-undefined LINKER:-Bsymbolic-functions
                        "LINKER:--version-script=${CMAKE_CURRENT_BINARY_DIR}/abi.map")
    set_target_properties(${library} PROPERTIES OUTPUT_NAME lockstep${suffix} SOVERSION 1)
    lockstep_wheel_library(${library} lib/lockstep/${abi})
  endforeach()
endfunction()

lockstep_wheel_variant("")
if(LOCKSTEP_CUDA)
  if(LOCKSTEP_WITHOUT_CUDNN)
    message(FATAL_ERROR "The CUDA wheel needs cuDNN and its frontend: remove build/manylinux/cuda, and build again.")
  endif()
  lockstep_wheel_variant(_cuda cuda_folders)
  target_link_libraries(lockstep_common_cuda PRIVATE lockstep_cuda_folders)
  target_compile_definitions(lockstep_common_cuda PRIVATE LOCKSTEP_WITH_CUDA=1)
endif()

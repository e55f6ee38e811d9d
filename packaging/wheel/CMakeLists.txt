# The binaries of the wheel, which serves both MPI ABIs (docs/architecture.md#the-binary-wheel).
#
#   bin/lockstep                           the starter
#   lib/lockstep/liblockstep_loader.so     chooses an MPI library, and loads it and the liblockstep for its ABI
#   lib/lockstep/ABI/liblockstep.so.1      the C API and the sources that depend on MPI
#   lib/lockstep/liblockstep_core.so       everything else
add_library(lockstep_loader SHARED EXCLUDE_FROM_ALL loader.cpp mpi_search.cpp)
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

add_library(lockstep_common SHARED "${PROJECT_BINARY_DIR}/empty.cpp")
set(archives core comm data models trainer launch slurm tools cli)
list(TRANSFORM archives REPLACE ".+" "$<TARGET_FILE:lockstep_\\0>")
list(JOIN archives "," archives)
target_link_libraries(lockstep_common PRIVATE lockstep::cli)
target_link_options(lockstep_common PRIVATE "LINKER:--whole-archive,${archives},--no-whole-archive" LINKER:-Bsymbolic-functions
                    "LINKER:--version-script=${CMAKE_CURRENT_BINARY_DIR}/core.map")
set_target_properties(lockstep_common PROPERTIES OUTPUT_NAME lockstep_core)
lockstep_wheel_library(lockstep_common lib/lockstep)

# peer_loss.cpp must precede libmpi in the lookup order of a C program, which the core does not.
set(depends_on_mpi "/(mpi(_.*)?|peer_loss)\\.cpp$")
foreach(profile hot general)
  get_target_property(sources lockstep_comm_${profile} SOURCES)
  list(TRANSFORM sources PREPEND "${PROJECT_SOURCE_DIR}/comm/")
  set(${profile}_sources ${sources})
  list(FILTER ${profile}_sources INCLUDE REGEX "${depends_on_mpi}")
  list(FILTER sources EXCLUDE REGEX "${depends_on_mpi}")
  set_property(TARGET lockstep_comm_${profile} PROPERTY SOURCES ${sources})
endforeach()
file(GLOB_RECURSE api_sources CONFIGURE_DEPENDS "${PROJECT_SOURCE_DIR}/api/*.cpp")

foreach(abi openmpi mpich)
  add_library(lockstep_${abi}_header INTERFACE)
  target_include_directories(lockstep_${abi}_header SYSTEM INTERFACE "${LOCKSTEP_WHEEL_MPI}/${abi}/include")
  target_compile_definitions(lockstep_${abi}_header INTERFACE OMPI_SKIP_MPICXX MPICH_SKIP_MPICXX)
  add_library(lockstep_${abi} SHARED)
  lockstep_sources(lockstep_${abi} hot PROFILE hot SOURCES ${hot_sources} LINKS lockstep_${abi}_header)
  lockstep_sources(lockstep_${abi} general PROFILE general SOURCES ${general_sources} LINKS lockstep_${abi}_header)
  lockstep_sources(lockstep_${abi} api PROFILE general SOURCES ${api_sources} LINKS lockstep_${abi}_header)
  target_compile_definitions(lockstep_${abi}_api PRIVATE LOCKSTEP_VERSION="${PROJECT_VERSION}")
  file(GLOB libmpi "${LOCKSTEP_WHEEL_MPI}/${abi}/lib/libmpi.so.[0-9][0-9]")
  target_link_libraries(lockstep_${abi} PRIVATE lockstep_common ${libmpi} ${CMAKE_DL_LIBS})
  target_link_options(lockstep_${abi} PRIVATE LINKER:--no-undefined LINKER:-Bsymbolic-functions
                      "LINKER:--version-script=${CMAKE_CURRENT_BINARY_DIR}/abi.map")
  set_target_properties(lockstep_${abi} PROPERTIES OUTPUT_NAME lockstep SOVERSION 1)
  lockstep_wheel_library(lockstep_${abi} lib/lockstep/${abi})
endforeach()

# What `cmake --install`, cpack and pip put beside the program, and how a .deb is made.
include(GNUInstallDirs)

# Links a program or shared library again, as <target>_installed, with the RPATH that it has in a prefix. If CMake installed the target
# itself, it would pad the RPATH in the build directory with empty entries, which the loader takes for the working directory.
function(lockstep_link_for_installation target)
  set(copy ${target}_installed)
  get_target_property(type ${target} TYPE)
  if(type STREQUAL "EXECUTABLE")
    add_executable(${copy})
  else()
    add_library(${copy} SHARED)
  endif()
  foreach(name SOURCES LINK_LIBRARIES LINK_OPTIONS LINK_DEPENDS SOVERSION)
    get_target_property(value ${target} ${name})
    if(value)
      set_property(TARGET ${copy} PROPERTY ${name} "${value}")
    endif()
  endforeach()
  set_target_properties(
    ${copy} PROPERTIES OUTPUT_NAME lockstep
                       RUNTIME_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}/package/bin"
                       LIBRARY_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}/package/lib"
                       BUILD_WITH_INSTALL_RPATH ON
                       INSTALL_RPATH_USE_LINK_PATH ON) # for libraries outside the system's directories, such as those of modules
  add_dependencies(${target} ${copy})
endfunction()

# The ready recipes as a user of the installed program types them: by name, with data in the current folder. The program looks for them
# beside itself, in a build folder and in a prefix alike (cli/recipe.cpp).
set(recipes_folder "${PROJECT_BINARY_DIR}/share/lockstep/configs")
file(GLOB recipes "${PROJECT_SOURCE_DIR}/configs/*.yaml")
file(REMOVE_RECURSE "${recipes_folder}")
foreach(recipe IN LISTS recipes)
  get_filename_component(name "${recipe}" NAME_WE)
  file(READ "${recipe}" text)
  string(REPLACE "build/release/lockstep" "lockstep" text "${text}")
  string(REPLACE "configs/${name}.yaml" "${name}" text "${text}")
  string(REPLACE "build/data/" "" text "${text}")
  file(WRITE "${recipes_folder}/${name}.yaml" "${text}")
endforeach()
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS "${PROJECT_SOURCE_DIR}/configs" ${recipes})

# A conda environment need not be active at run time: its launcher is linked next to the program.
foreach(name mpirun hydra_pmi_proxy prted)
  set(link "${PROJECT_BINARY_DIR}/${name}")
  if(LOCKSTEP_CONDA_PREFIX AND MPIEXEC_EXECUTABLE STREQUAL "${LOCKSTEP_CONDA_PREFIX}/bin/mpiexec" AND EXISTS "${LOCKSTEP_CONDA_PREFIX}/bin/${name}")
    file(CREATE_LINK "${LOCKSTEP_CONDA_PREFIX}/bin/${name}" "${link}" SYMBOLIC)
  else()
    file(REMOVE "${link}")
  endif()
endforeach()

if(TARGET lockstep_shared) # the binary wheel has one library per MPI ABI instead
  lockstep_link_for_installation(lockstep)
  lockstep_link_for_installation(lockstep_shared)
  install(TARGETS lockstep_installed RUNTIME DESTINATION bin)
  # The library is in lib/ on every system, because the Python package looks for it there (python/lockstep/_base/library.py).
  install(TARGETS lockstep_shared_installed LIBRARY DESTINATION lib NAMELINK_SKIP)
  if(NOT SKBUILD) # a wheel would store the symbolic link as a second copy
    install(TARGETS lockstep_shared_installed LIBRARY DESTINATION lib NAMELINK_ONLY)
  endif()
else()
  install(TARGETS lockstep RUNTIME DESTINATION bin) # packaging/wheel/bundle.py replaces every RPATH
endif()
set(own_libraries) # installed in lib/lockstep
# The CUDA libraries that cmake/cuda.sh installed are copied, because the source tree may not outlive the installation. As dependencies of
# the wheel, NCCL and cuDNN would overwrite those of a PyTorch for another CUDA version.
if(LOCKSTEP_OWN_LIBRARIES AND NOT LOCKSTEP_WHEEL_MPI)
  foreach(name cudart cublas cublasLt nvrtc nvrtc-builtins nccl cudnn*)
    file(GLOB found "${LOCKSTEP_OWN_TOOLKIT}/lib/lib${name}.so.*" "${LOCKSTEP_OWN_LIBRARIES}/lib/lib${name}.so.*")
    list(APPEND own_libraries ${found})
  endforeach()
  list(FILTER own_libraries INCLUDE REGEX "(\\.so|builtins\\.so\\.[0-9]+)\\.[0-9]+$") # the names that the loader looks for
endif()
# A compiler that is not the distribution's needs its own libstdc++, which the hosts of an installation may lack.
if(NOT LOCKSTEP_CONDA_PREFIX AND NOT LOCKSTEP_WHEEL_MPI)
  execute_process(COMMAND "${CMAKE_CXX_COMPILER}" -print-file-name=libstdc++.so.6 OUTPUT_VARIABLE runtime OUTPUT_STRIP_TRAILING_WHITESPACE)
  file(REAL_PATH "${runtime}" file)
  if(EXISTS "${file}" AND NOT file MATCHES "^(/usr)?/lib")
    list(APPEND own_libraries "${runtime}")
    file(WRITE "${PROJECT_BINARY_DIR}/package/lockstep-preload.txt" "lockstep/libstdc++.so.6\n")
    install(FILES "${PROJECT_BINARY_DIR}/package/lockstep-preload.txt" DESTINATION lib)
  endif()
endif()
foreach(library IN LISTS own_libraries)
  file(REAL_PATH "${library}" file)
  cmake_path(GET library FILENAME name)
  install(FILES "${file}" DESTINATION lib/lockstep RENAME "${name}")
endforeach()
if(own_libraries)
  set_property(TARGET lockstep_installed lockstep_shared_installed APPEND PROPERTY INSTALL_RPATH "$ORIGIN/../lib/lockstep")
endif()
install(DIRECTORY "${recipes_folder}" DESTINATION share/lockstep)
install(FILES "${PROJECT_SOURCE_DIR}/LICENSE" DESTINATION share/doc/lockstep RENAME copyright)

set_property(TARGET lockstep_redirect PROPERTY BUILD_WITH_INSTALL_RPATH ON) # it needs only the C library
install(TARGETS lockstep_redirect LIBRARY DESTINATION lib)
install(DIRECTORY "${PROJECT_SOURCE_DIR}/include/lockstep" DESTINATION include)

# A Python from outside the conda environment would load the system's older versions of these first (python/lockstep/_base/library.py).
set(preload_list "${PROJECT_BINARY_DIR}/lib/lockstep-preload.txt")
file(REMOVE "${preload_list}")
if(LOCKSTEP_CONDA_PREFIX AND NOT LOCKSTEP_WHEEL_MPI)
  foreach(name gcc_s stdc++ crypto ssl)
    file(GLOB libraries "${LOCKSTEP_CONDA_PREFIX}/lib/lib${name}.so.[0-9]")
    foreach(library IN LISTS libraries)
      file(APPEND "${preload_list}" "${library}\n")
    endforeach()
  endforeach()
  install(FILES "${preload_list}" DESTINATION lib OPTIONAL)
endif()

include(CMakePackageConfigHelpers)
set(package "${PROJECT_BINARY_DIR}/package/LockstepConfig")
# The prefix /usr makes the file resolve the link from /lib to /usr/lib. It is relocatable all the same.
configure_package_config_file("${PROJECT_SOURCE_DIR}/packaging/LockstepConfig.cmake.in" "${package}.cmake"
                              INSTALL_DESTINATION lib/cmake/Lockstep INSTALL_PREFIX /usr)
write_basic_package_version_file("${package}Version.cmake" COMPATIBILITY AnyNewerVersion)
install(FILES "${package}.cmake" "${package}Version.cmake" DESTINATION lib/cmake/Lockstep)

# Without the files that running them in the source tree creates.
install(DIRECTORY "${PROJECT_SOURCE_DIR}/python" "${PROJECT_SOURCE_DIR}/examples" DESTINATION share/lockstep
        FILES_MATCHING REGEX "[.](cpp|jsonl|md|py|txt|typed|yaml)$" PATTERN PKG-INFO
        REGEX "/(__pycache__|build|runs|[.][^/]*)$" EXCLUDE)

# The sources that python/lockstep/_run/compression/gpu_kernels.py compiles with NVRTC, also in a build without CUDA.
foreach(source core/inline.h comm/compress/codes.h comm/compress/cuda/nvrtc_prelude.h comm/compress/cuda/rotation.cuh
               comm/compress/cuda/normalised.cuh comm/compress/cuda/script_kernels.cuh comm/compress/script_job.h
               comm/copies/difference_format.h comm/copies/difference_kernels.cuh comm/copies/piece_job.h)
  cmake_path(GET source PARENT_PATH directory)
  install(FILES "${PROJECT_SOURCE_DIR}/${source}" DESTINATION share/lockstep/kernels/${directory})
endforeach()

# The manual page is made from what the program says of itself, so the program runs once more.
set(manual "${PROJECT_BINARY_DIR}/lockstep.1")
install(
  CODE "execute_process(
    COMMAND \"${PROJECT_SOURCE_DIR}/packaging/manual.sh\" \"$<TARGET_FILE:lockstep>\" \"${PROJECT_VERSION}\" \"${PROJECT_SOURCE_DIR}/docs/reference/run-files.md\"
            ${CMAKE_CROSSCOMPILING_EMULATOR}
    OUTPUT_FILE \"${manual}\" COMMAND_ERROR_IS_FATAL ANY)")
install(FILES "${manual}" DESTINATION share/man/man1)

# Completion: zsh reads the same functions through its bashcompinit.
file(READ "${PROJECT_SOURCE_DIR}/packaging/lockstep.bash" completion)
file(WRITE "${PROJECT_BINARY_DIR}/completion/lockstep" "${completion}\ncomplete -o default -F _lockstep lockstep\n")
file(WRITE "${PROJECT_BINARY_DIR}/completion/_lockstep"
     "#compdef lockstep\nautoload -U +X bashcompinit && bashcompinit\n${completion}\n_bash_complete -o default -F _lockstep\n")
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS "${PROJECT_SOURCE_DIR}/packaging/lockstep.bash")
install(FILES "${PROJECT_BINARY_DIR}/completion/lockstep" DESTINATION share/bash-completion/completions)
foreach(folder site-functions vendor-completions)  # where zsh itself looks, and where Debian's packages put it
  install(FILES "${PROJECT_BINARY_DIR}/completion/_lockstep" DESTINATION share/zsh/${folder})
endforeach()

# For a prefix that a group shares.
configure_file("${PROJECT_SOURCE_DIR}/packaging/modulefile.in" "${PROJECT_BINARY_DIR}/modulefile" @ONLY)
install(FILES "${PROJECT_BINARY_DIR}/modulefile" DESTINATION share/modulefiles/lockstep RENAME "${PROJECT_VERSION}")

# `cpack -G DEB` in a build folder. dpkg-shlibdeps finds the libraries; the launcher is a program.
set(CPACK_GENERATOR DEB)
set(CPACK_PACKAGE_NAME lockstep)
set(CPACK_PACKAGE_VENDOR "Lockstep")
set(CPACK_PACKAGE_CONTACT "Lockstep developers")
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "data-parallel training of neural networks over MPI")
set(CPACK_PACKAGING_INSTALL_PREFIX /usr)
set(CPACK_STRIP_FILES ON)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SECTION science)
set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)
set(CPACK_DEBIAN_PACKAGE_DEPENDS openmpi-bin)
set(CPACK_DEBIAN_PACKAGE_RECOMMENDS "hdf5-filter-plugin, hdf5-filter-plugin-blosc-serial")
set(CPACK_DEBIAN_PACKAGE_SUGGESTS "python3, libopenmpi-dev")
set(CPACK_DEBIAN_PACKAGE_CONTROL_EXTRA "${PROJECT_SOURCE_DIR}/packaging/prerm")
set(CPACK_DEBIAN_PACKAGE_CONTROL_STRICT_PERMISSION ON)
set(CPACK_PRE_BUILD_SCRIPTS "${PROJECT_SOURCE_DIR}/packaging/system_python.cmake")
include(CPack)

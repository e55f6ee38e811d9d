# Run by CPack on the staged files of the .deb: makes `import lockstep` work in the system's Python.
if(CPACK_GENERATOR STREQUAL "DEB")
  set(packages "${CPACK_TEMPORARY_DIRECTORY}${CPACK_PACKAGING_INSTALL_PREFIX}/lib/python3/dist-packages")
  file(MAKE_DIRECTORY "${packages}")
  foreach(name lockstep lockstep_autoload lockstep_autoload.egg-info)
    file(CREATE_LINK ../../../share/lockstep/python/${name} "${packages}/${name}" SYMBOLIC)
  endforeach()
endif()

# Checks of the tree itself.
add_test(NAME project.layering COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/layering.sh ${PROJECT_SOURCE_DIR})
add_test(NAME project.layering_control COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/layering_control.sh
                                               ${CMAKE_CURRENT_SOURCE_DIR}/layering.sh)
foreach(room core comm data models slurm trainer)
  list(APPEND rooms ${PROJECT_SOURCE_DIR}/${room})
endforeach()
add_test(NAME project.sizes COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/sizes.sh 400 60 ${rooms})
add_test(NAME project.sizes_of_tests COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/sizes.sh 400 60 ${PROJECT_SOURCE_DIR}/tests)
add_test(NAME project.sizes_control COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/sizes.sh 400 5 ${rooms})
set_tests_properties(project.sizes_control PROPERTIES WILL_FAIL TRUE)
add_test(NAME project.moved_checkout COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/moved_checkout.sh ${PROJECT_SOURCE_DIR}/cmake/configure.sh)

cmake_minimum_required(VERSION 3.16...4.4)
project(fit_line CXX)

find_package(Lockstep REQUIRED)
add_executable(fit_line fit_line.cpp)
target_link_libraries(fit_line PRIVATE Lockstep::lockstep)

# Configures only if everything that quickstart.sh and test.sh need is installed. Used by install-dependencies.sh.
cmake_minimum_required(VERSION 4.4)
project(lockstep_probe LANGUAGES C CXX)

set(LOCKSTEP_TESTS ON)
set(LOCKSTEP_ONEDNN REQUIRED)
include(../LockstepDependencies.cmake)

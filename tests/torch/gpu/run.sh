#!/usr/bin/env bash
# run.sh [PYTEST_ARGUMENT...]: runs the tests of this directory on the simulated GPU. Exits with 77 if they cannot run here.
cd "$(dirname "$0")" && exec ../../simulated_gpu/run ../run.sh "$@"

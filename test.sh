#!/usr/bin/env bash
# Installs missing dependencies, builds, runs the tests, and prints the failures and a summary.
#   ./test.sh                all tests except the long ones that emulate a cluster
#   ./test.sh --all          those too; most of them need root, and two need Slurm
#   ./test.sh -R allreduce   other arguments go to ctest, which then sees every test case by name
#   ./test.sh --gpu          the tests that need a GPU, in build/cuda; further arguments go to ctest
# The PyTorch tests are skipped unless python3 has the packages in tests/torch/requirements.txt. With --gpu, that is a failure.
set -euo pipefail
cd "$(dirname "$0")"
[ "${1:-}" != --gpu ] || exec cmake/run_gpu_tests.sh "${@:2}"

./install-dependencies.sh
source cmake/mpi_environment.sh

if [ $# -eq 0 ]; then
  set -- --exclude-regex '^cluster\.'
elif [ "$1" = --all ]; then
  shift
else
  export LOCKSTEP_EACH_CASE=1
fi
echo "building the tests"
cmake/build.sh release
cmake/run_tests.sh release "$@"
if grep -qE ' (torch|peers)\..*\*Skipped' build/release/tests.log; then
  echo "The PyTorch tests were skipped. To enable them:"
  echo "  python3 -m venv build/torch && source build/torch/bin/activate && pip install -r tests/torch/requirements.txt"
fi

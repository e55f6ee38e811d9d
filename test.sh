#!/usr/bin/env bash
# Installs missing dependencies, builds, runs the tests, and prints the failures and a summary.
#   ./test.sh                every feature once: the tests to run before each commit
#   ./test.sh --all          also the sweeps and deadlines of tests/slow.txt, and the emulated clusters, which need root or Slurm
#   ./test.sh --route NAME   the part of ./test.sh for one Python route: train (lockstep train), run (lockstep run) or loop (own loops)
#   ./test.sh -R allreduce   other arguments go to ctest, which then sees every test case by name
#   ./test.sh --gpu          the tests that need a GPU, in build/cuda; further arguments go to ctest
# The PyTorch tests are skipped unless python3 has the packages in tests/torch/requirements.txt. With --gpu or --route, that is a failure.
set -euo pipefail
cd "$(dirname "$0")"
[ "${1:-}" != --gpu ] || exec cmake/run_gpu_tests.sh "${@:2}"

route='' targets=()
case ${1:-} in
  "") set -- --exclude-regex '^cluster\.|\.slow$' ;;
  --all) shift ;;
  --route)
    route=${2:-}
    [[ $route =~ ^(train|run|loop)$ ]] || { echo "test.sh: --route takes train, run or loop" >&2 && exit 2; }
    targets=(lockstep)
    set -- --tests-regex "^(torch\.($route|base)|project\.layering_python)" --exclude-regex '\.slow$' "${@:3}"
    ;;
  *) export LOCKSTEP_EACH_CASE=1 ;;
esac

./install-dependencies.sh
source cmake/mpi_environment.sh
echo "building the tests"
cmake/build.sh release ${targets[@]+"${targets[@]}"}
cmake/run_tests.sh release "$@"
if grep -qE ' (torch|peers)\..*\*Skipped' build/release/tests.log; then
  echo "The PyTorch tests were skipped. To enable them:"
  echo "  python3 -m venv build/torch && source build/torch/bin/activate && pip install -r tests/torch/requirements.txt"
  [ -z "$route" ] || exit 1
fi

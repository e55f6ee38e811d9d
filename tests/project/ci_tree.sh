#!/usr/bin/env bash
# Sourced by the ci_*.sh tests. Enters a temporary repository that has the scripts of .ci but no stages, and mocks of
# the package managers, so that nothing is installed.
set -euo pipefail
for tool in git python3; do command -v $tool >/dev/null || { echo "skipped: $tool is not installed" && exit 77; }; done
source=$(realpath "$(dirname "$0")/../..") work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{bin,tree/.ci/stage,tree/cmake}
cd "$work/tree"
cp "$source"/.ci/{run,test,mypy,tidy-recent,common.sh,record.sh,expected-skips,*.py} .ci
cp "$source"/cmake/{mpi_environment,run_tests,toolchain}.sh cmake

# script PATH LINE...
script() { mkdir -p "$(dirname "$1")" && printf '%s\n' '#!/usr/bin/env bash' "${@:2}" >"$1" && chmod +x "$1"; }
commit() { git add -A && git -c user.name=test -c user.email= -c commit.gpgsign=false commit -qm change --allow-empty; }
fail() { echo "line ${BASH_LINENO[-2]}: $1" && exit 1; }
# expect STATUS PATTERN COMMAND...: its exit status, and a regular expression that its output must match.
expect() {
  local status=0
  "${@:3}" &>"$work/output" || status=$?
  if [ $status -ne "$1" ] || ! grep -qE -- "$2" <(cat "$work/output" && echo); then
    cat "$work/output" && fail "expected status $1 and '$2', got status $status"
  fi
}

# shellcheck disable=SC2016 # the mocks expand them
script ../bin/python3 'case $* in "-m pip"*) exit 1 ;; "-c import"*) exit 0 ;; esac' \
  "exec '$(python3 -c 'import sys; print(sys.executable)')' -S \"\$@\""
script ../bin/apt-get 'exit 1'
for mock in ../bin/{dpkg,ccache} install-dependencies.sh; do script "$mock"; done
export PATH=$work/bin:$PATH PYTHONPYCACHEPREFIX=$work/pycache XDG_STATE_HOME=$work/state
unset PYTHONDONTWRITEBYTECODE LOCKSTEP_REFERENCE_DATA LOCKSTEP_CI_BASE
git init -q
echo /build >.gitignore
touch CMakeLists.txt

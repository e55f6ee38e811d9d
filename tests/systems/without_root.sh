#!/usr/bin/env bash
# without_root.sh [PART...]: tries the working tree as a cluster user would: no root, apt, compiler or MPI, only micromamba and basic utilities.
#
#   quickstart   ./quickstart.sh, which installs MPICH and the compiler from conda-forge; then the commands that it suggests
#   tests        ./test.sh
#   mpi_tests    the same build, but only the tests that start processes or use MPI; the others run ranks as threads
#   slurm        two-node jobs of that build survive a time limit on the Slurm of tests/cluster/slurm.sh, with srun and with mpirun
#
# The default is quickstart, tests and slurm. Compiler warnings are failures. Run it as root on Debian or Ubuntu: it switches to the user `nobody`. That user's
# home, $LOCKSTEP_TEST_HOME (default: /var/tmp/lockstep-conda), is kept, so a second run is incremental. Exits with 77 if it cannot run here.
set -euo pipefail
script=$(realpath "$0")
cd "$(dirname "$script")/../.."
home=${LOCKSTEP_TEST_HOME:-/var/tmp/lockstep-conda}
checkout=$home/lockstep

fail() { echo "without_root.sh: $1" >&2; exit "${2:-1}"; }

# as_user COMMAND: runs it in a shell that inherits only the network settings. Many systems build with this flag.
as_user() {
  local network
  mapfile -t network < <(env | grep -iE '^((https?|no)_proxy|SSL_CERT_(FILE|DIR)|(CURL|REQUESTS)_CA_BUNDLE)=')
  setpriv --reuid=65534 --regid=65534 --clear-groups \
    env -i -C "$home" "${network[@]}" CXXFLAGS=-D_FORTIFY_SOURCE=3 HOME="$home" USER=nobody LANG=C.UTF-8 PATH="$home/bin" /bin/bash -euo pipefail -c "$1"
}

prepare_home() {
  [ -e "$home" ] || install -d -o 65534 -g 65534 "$home"
  [ "$(stat -c %u "$home")" = 65534 ] || fail "'$home' belongs to another user; set LOCKSTEP_TEST_HOME" 2
  as_user "PATH=/usr/bin:/bin && rm -rf bin incoming && mkdir bin incoming && cat >bin/micromamba && chmod +x bin/micromamba" <"$(command -v micromamba)"
  { dpkg -L bash coreutils dash diffutils findutils grep gzip hostname procps sed tar util-linux && command -v awk; } |
    grep -E '^(/usr)?/bin/' | as_user "PATH=/usr/bin:/bin xargs ln -sft bin"
  # Unchanged files keep their timestamps.
  git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - |
    as_user "tar -xC incoming && $(command -v rsync) -rlpc --delete --exclude=/build incoming/ lockstep && rm -r incoming"
}

readme_command() {
  local status=0
  as_user "cd lockstep && $1" </dev/null 2>&1 | tee "$log" || status=$?
  # Unlike Ubuntu's default, our flag also applies to files that are not optimised, about which glibc warns.
  if grep -qP 'warning: (?!#warning _FORTIFY_SOURCE).*\[-W' "$log"; then
    # The next run must compile these files again.
    grep -oE "$checkout/[^: ]+\.(cpp|h):" "$log" | grep -v "^$checkout/build/" | tr -d : | as_user "xargs -r touch" || true
    fail "$1 compiled with warnings"
  fi
  [ $status -eq 0 ] || fail "$1 failed"
}

try_quickstart() {
  readme_command ./quickstart.sh
  local suggested
  suggested=$(sed '1,/^Try next:/d; /test\.sh/d; s/train quickstart/& --steps 3/; s/bench allreduce/& --min 1K --max 1K/' "$log")
  as_user "cd lockstep && $suggested"$'\nlockstep --version' </dev/null >"$log" 2>&1 || { cat "$log" && fail "a suggested command failed"; }
  grep -m1 MPICH "$log" || fail "the build does not use MPICH"
  # Like PyTorch, this loads OpenSSL and libstdc++ before liblockstep.
  [ ! -x /usr/bin/python3 ] || as_user "PYTHONPATH=lockstep/build/release/share/lockstep/python /usr/bin/python3 -B -c \
    'import lockstep, ctypes, ssl; ctypes.CDLL(\"libstdc++.so.6\"); lockstep._base.library.library()'"
}

try_tests() { readme_command ./test.sh; }

try_mpi_tests() { readme_command "./test.sh --all -R '^(mpi|api|core|slurm|cli|compat|project)\.'"; }

try_slurm() { tests/cluster/slurm.sh --nodes 2 -- "$script" --on-cluster; }

# The jobs sleep for 64 s in total, so they cannot finish within one limit. The conda environment is never activated.
on_cluster() {
  export USER_PATH=$checkout/build/release
  cd "$SLURM_LAB/home"
  local launcher expected deadline recipe="quickstart --set model.name=mlp --set rate.peak=0.001 --set train.epochs=2"
  user "timeout 200 salloc --quiet --ntasks 4 lockstep train $recipe --dry-run" >/dev/null
  user "timeout 200 mpirun -n 2 lockstep train $recipe --run-dir unbroken" >/dev/null
  expected=$(grep -oE '"parameter_hash": *"[0-9a-f]+"' unbroken/summary.json)
  for launcher in auto mpirun; do
    user "lockstep slurm $recipe --set debug.step_ms=500 --nodes 2 --time 1 --launcher $launcher --run-dir $launcher --output=$launcher.out --submit"
  done
  deadline=$((SECONDS + 600))
  while [ -n "$(squeue --noheader)" ] && [ $SECONDS -lt $deadline ]; do sleep 1; done
  for launcher in auto mpirun; do
    if ! grep -E 'restart [0-9]+: .* from step-[1-9]' $launcher.out || ! grep -F "$expected" $launcher/summary.json; then
      tail -n 60 $launcher.out
      fail "the job with --launcher $launcher did not resume and finish with $expected"
    fi
  done
}

if [ "${1:-}" = --on-cluster ]; then
  on_cluster
  exit
fi
[ $# -gt 0 ] || set -- quickstart tests slurm
for part in "$@"; do declare -F "try_$part" >/dev/null || fail "unknown part '$part'; use quickstart, tests, mpi_tests or slurm" 2; done
[ "$(id -u)" -eq 0 ] || fail "only root can switch to another user" 77
for tool in micromamba rsync setpriv dpkg pgrep; do command -v $tool >/dev/null || fail "$tool is not installed" 77; done
log=$(mktemp)
trap 'rm -f "$log"' EXIT

prepare_home
for part in "$@"; do
  began=$SECONDS
  "try_$part"
  echo "== without root: $part passed in $((SECONDS - began)) s"
done

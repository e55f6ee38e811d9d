#!/usr/bin/env bash
# Provides the build dependencies. Uses those that CMake finds; otherwise installs them with apt, as root or with sudo; otherwise installs
# environment.yml in build/conda with micromamba, mamba or conda. Once build/conda exists, the scripts use it until you remove it.
#   --apt            use apt, and install the optional libraries too
#   --conda          use conda-forge
#   --mpi PACKAGE    use conda-forge with this MPI: mpich (default) or openmpi, optionally with a version, as in openmpi=5.0
#   --cuda VERSION   use conda-forge, and add this CUDA Toolkit, cuDNN and NCCL; `none` removes them
set -euo pipefail
cd "$(dirname "$0")"
source cmake/toolchain.sh

apt_packages=(
  g++ cmake ninja-build pkg-config
  openmpi-bin libopenmpi-dev
  liblzf-dev libzstd-dev hdf5-filter-plugin hdf5-filter-plugin-blosc-serial
  libhdf5-dev libdnnl-dev ocl-icd-opencl-dev
  libcxxopts-dev libspdlog-dev libyaml-cpp-dev nlohmann-json3-dev
  libpcre2-dev zlib1g-dev liblzma-dev libzip-dev
  libjpeg-dev libpng-dev libtiff-dev libwebp-dev libstb-dev
  libgtest-dev iproute2 procps
)
cuda_packages=(cuda-nvcc cuda-cudart-dev cuda-nvrtc-dev libcublas-dev 'cudnn>=9' 'nccl>=2.27')

usage() { sed -n '2,/^set/s/^# //p' install-dependencies.sh; }

missing_apt_packages() {
  local package
  for package in "${apt_packages[@]}"; do
    [[ $(dpkg-query -W -f='${Status}' "$package" 2>/dev/null) == *'ok installed' ]] || echo "$package"
  done
}

# Prints what is missing.
use_installed() {
  check_cmake || return
  [ -n "$(missing_apt_packages)" ] || return 0
  # The user may have configured the build with paths of their own.
  if [ -f build/release/cmake_install.cmake ] && cmake/configure.sh release >/dev/null 2>&1; then return 0; fi
  local probe status=0
  probe=$(mktemp -d) || return
  cmake -S cmake/probe -B "$probe" >"$probe/log" 2>&1 || status=1
  if [ $status -eq 0 ]; then
    sed -n 's/^-- \(.* not found: \)/\1/p' "$probe/log"
  else
    grep -o 'Missing dependencies: .*' "$probe/log" || grep -m1 -A4 '^CMake Error' "$probe/log"
  fi
  rm -rf "$probe"
  return $status
}

# Only an administrator at a terminal is asked for a password, and only for a minute.
can_sudo() {
  sudo -n true 2>/dev/null || { [ -t 0 ] && [ -t 2 ] && [[ " $(id -Gn) " == *' sudo '* ]] && timeout --foreground 60 sudo -v; }
}

use_apt() {
  local missing apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq)
  command -v apt-get >/dev/null || { echo "apt is not available." && return 1; }
  mapfile -t missing < <(missing_apt_packages)
  if [ ${#missing[@]} -gt 0 ]; then
    if [ "$(id -u)" -ne 0 ]; then
      can_sudo || { echo "apt requires root or sudo." && return 1; }
      apt=(sudo -n "${apt[@]}")
    fi
    echo "installing with apt: ${missing[*]}"
    { "${apt[@]}" update && "${apt[@]}" install -y --no-install-recommends "${missing[@]}"; } </dev/null >/dev/null || return
  fi
  check_cmake
}

recorded() { [ ! -f "$conda_record" ] || sed -n "s/^$1 //p" "$conda_record"; }

# create_environment TOOL PACKAGE...: keeps the previous environment if it fails.
create_environment() {
  local previous=$conda_prefix.previous cache
  if [ -f "$conda_record" ]; then rm -rf "$previous" && mv "$conda_prefix" "$previous" || return; fi
  rm -rf "$conda_prefix" && mkdir -p build || return
  if ! "$1" create --yes --prefix "$conda_prefix" --override-channels --channel conda-forge "${@:2}" </dev/null >build/conda.log 2>&1; then
    tail -n 20 build/conda.log
    rm -rf "$conda_prefix"
    [ ! -d "$previous" ] || mv "$previous" "$conda_prefix"
    return 1
  fi
  rm -rf "$previous"
  # Packaged headers have old timestamps, so objects that were compiled against another MPI would look up to date.
  for cache in build/*/CMakeCache.txt; do
    [ ! -f "$cache" ] || find "${cache%/*}/" \( -name CMakeFiles -o -name CMakeCache.txt \) -prune -exec rm -rf {} + || return
  done
}

use_conda() {
  local packages record tool
  mpi=${mpi:-$(recorded mpi)} cuda=${cuda:-$(recorded cuda)}
  mapfile -t packages < <(sed -n '/^dependencies:/,$s/^  - \([^ ]*\).*/\1/p' environment.yml | grep -vx mpich)
  packages+=("${mpi:=mpich}")
  [ "${cuda:=none}" = none ] || packages+=("cuda-version=$cuda" "${cuda_packages[@]}")
  # The prefix is recorded because an environment does not work after a move.
  record=$(printf '%s\n' "prefix $conda_prefix" "mpi $mpi" "cuda $cuda" "packages ${packages[*]}")
  [ "$record" != "$(cat "$conda_record" 2>/dev/null)" ] || return 0
  # After `conda init` the command is a shell function, and a variable holds the executable.
  for tool in micromamba mamba "${MAMBA_EXE:-}" conda "${CONDA_EXE:-}"; do
    tool=$(type -P "$tool") || continue
    echo "installing environment.yml with $mpi in build/conda, using $tool (log: build/conda.log)"
    create_environment "$tool" "${packages[@]}" && echo "$record" >"$conda_record"
    return
  done
  echo "micromamba, mamba and conda are not on PATH."
  return 1
}

method=auto mpi='' cuda=''
[ ! -f "$conda_record" ] || method=conda
while [ $# -gt 0 ]; do
  case "$1 ${2:-}" in
    '--apt '* | '--conda '*) method=${1#--} ;;
    '--mpi mpich'* | '--mpi openmpi'*) method=conda mpi=$2 && shift ;;
    '--cuda '[0-9]* | '--cuda none') method=conda cuda=$2 && shift ;;
    '--help '* | '-h '*) usage && exit ;;
    *) { echo "install-dependencies: invalid arguments: $*" && usage; } >&2 && exit 2 ;;
  esac
  shift
done

case $method in
  auto) use_installed || use_apt || use_conda ;;
  apt) use_apt ;;
  conda) use_conda ;;
esac && exit

cat >&2 <<END

install-dependencies: cannot install the dependencies. Do one of the following, then run the command again:
  - Without root: put micromamba, mamba or conda on PATH ('module avail conda miniforge', or install Miniforge in your home
    directory), on a host that can reach conda-forge.
  - Load the modules that provide the missing dependencies, or add their prefixes to CMAKE_PREFIX_PATH.
  - On Debian 12, Ubuntu 24.04 or newer: sudo ./install-dependencies.sh --apt
docs/install.md lists the dependencies, and also covers Spack and Apptainer.
END
exit 1

#!/usr/bin/env bash
# Provides the build dependencies. Uses those that CMake finds; otherwise installs them with apt, as root or with sudo; otherwise installs
# environment.yml in build/conda with micromamba, mamba or conda. Once build/conda exists, the scripts use it until you remove it.
# On a machine with an NVIDIA GPU it also provides CUDA, NCCL and cuDNN (cmake/cuda.sh), and build/release becomes a CUDA build.
# LOCKSTEP_CUDA=on does so without a GPU, a version such as 12.9 selects CUDA too, and off prevents it. Later runs keep that choice.
#   --apt            use apt, and install the optional libraries too; nothing else, so that it is safe with sudo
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
  check_toolchain "$wants_cuda" || return
  [ -n "$(missing_apt_packages)" ] || return 0
  # The user may have configured the build with paths of their own.
  if [ -f build/release/cmake_install.cmake ] && cmake/configure.sh release >/dev/null 2>&1; then return 0; fi
  local probe status=0
  probe=$(mktemp -d) || return
  cmake -S cmake/probe -B "$probe" "-DLOCKSTEP_CUDA=$wants_cuda" >"$probe/log" 2>&1 || status=1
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
  if $wants_cuda && ! python3 -m pip --version &>/dev/null; then apt_packages+=(python3-pip); fi # for NVIDIA's wheels
  mapfile -t missing < <(missing_apt_packages)
  if [ ${#missing[@]} -gt 0 ]; then
    if [ "$(id -u)" -ne 0 ]; then
      can_sudo || { echo "apt requires root or sudo." && return 1; }
      apt=(sudo -n "${apt[@]}")
    fi
    echo "installing with apt: ${missing[*]}"
    { "${apt[@]}" update && "${apt[@]}" install -y --no-install-recommends "${missing[@]}"; } </dev/null >/dev/null || return
  fi
}

# Packaged headers have old timestamps, so objects that were compiled against another MPI or CUDA would look up to date.
reset_builds() {
  local cache
  for cache in build/*/CMakeCache.txt; do
    [ ! -f "$cache" ] || find "${cache%/*}/" \( -name CMakeFiles -o -name CMakeCache.txt \) -prune -exec rm -rf {} + || return
  done
}

# create_environment TOOL PACKAGE...: keeps the previous environment if it fails.
create_environment() {
  local previous=$conda_prefix.previous
  if [ -f "$conda_record" ]; then rm -rf "$previous" && mv "$conda_prefix" "$previous" || return; fi
  rm -rf "$conda_prefix" && mkdir -p build || return
  if ! "$1" create --yes --prefix "$conda_prefix" --override-channels --channel conda-forge "${@:2}" </dev/null >build/conda.log 2>&1; then
    tail -n 20 build/conda.log
    rm -rf "$conda_prefix"
    [ ! -d "$previous" ] || mv "$previous" "$conda_prefix"
    return 1
  fi
  rm -rf "$previous"
  reset_builds
}

use_conda() {
  local packages record tool
  mpi=${mpi:-$(recorded mpi "$conda_record")} cuda=${cuda:-$(recorded cuda "$conda_record")}
  mapfile -t packages < <(sed -n '/^dependencies:/,$s/^  - \([^ ]*\).*/\1/p' environment.yml | grep -vx mpich)
  packages+=("${mpi:=mpich}")
  # nvcc limits the version of the compiler in its environment.
  [ "${cuda:=none}" = none ] || packages=("${packages[@]/#gxx*/gxx>=14}" "cuda-version=$cuda" "${cuda_packages[@]}")
  # The prefix is recorded because an environment does not work after a move.
  record=$(printf '%s\n' "prefix $conda_prefix" "mpi $mpi" "cuda $cuda" "packages ${packages[*]}")
  [ "$record" != "$(cat "$conda_record" 2>/dev/null)" ] || return 0
  if [[ $conda_prefix == *[[:space:]]* ]]; then
    echo "conda-forge's compiler does not work below a path with a space. Move the checkout to a path without one."
    return 1
  fi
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

# The system's nvcc may not support the environment's compiler, so a CUDA build takes its toolkit from the environment too.
use_conda_with_cuda() {
  local before
  before=$(recorded cuda "$conda_record")
  if [ -z "$cuda" ] && $wants_cuda && { [ "${before:-none}" = none ] || [[ $LOCKSTEP_CUDA == 1[2-9]* ]]; }; then
    cuda=$(cmake/cuda.sh version) use_conda && return
  fi
  use_conda
}

# Records the request, and LOCKSTEP_CUDA for build/release. Without a value, the build keeps the one that it has.
provide_cuda() {
  local option=
  source cmake/toolchain.sh # build/conda may be new
  if ! $wants_cuda; then
    [ "${LOCKSTEP_CUDA,,}" = auto ] || option=OFF
  elif cmake/cuda.sh install; then
    option=ON
    if [[ $LOCKSTEP_CUDA == 1[2-9]* && $LOCKSTEP_CUDA != "$(recorded request "$cuda_record")" ]]; then reset_builds; fi
  elif [ "${LOCKSTEP_CUDA,,}" = auto ]; then
    echo "warning: this machine has a GPU, but CUDA cannot be installed. Continuing without it; see docs/guides/install.md." >&2
    check_toolchain false || use_conda || return # a build for CPUs needs a newer compiler
  else
    echo "install-dependencies: cannot install CUDA. Load a CUDA module, see docs/guides/install.md, or set LOCKSTEP_CUDA=off." >&2 && exit 1
  fi
  mkdir -p build && printf '%s\n' "request $LOCKSTEP_CUDA" "option $option" >"$cuda_record"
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

request=${cuda/none/off}
request=${request:-${LOCKSTEP_CUDA:-$(recorded request "$cuda_record")}}
export LOCKSTEP_CUDA=${request:-auto}
wants_cuda=true
cmake/cuda.sh wanted || { [ $? -eq 1 ] && wants_cuda=false; } || exit 2

case $method in
  auto) { use_installed || { use_apt && check_toolchain "$wants_cuda"; } || use_conda_with_cuda; } && provide_cuda ;;
  apt) use_apt ;;
  conda) use_conda_with_cuda && provide_cuda ;;
esac && exit

cat >&2 <<END

install-dependencies: cannot install the dependencies. Do one of the following, then run the command again:
  - Without root: put micromamba, mamba or conda on PATH ('module avail conda miniforge', or install Miniforge in your home
    directory), on a host that can reach conda-forge.
  - Load the modules that provide the missing dependencies, or add their prefixes to CMAKE_PREFIX_PATH.
  - With CMake 4.4 and GCC 16 (13 for CUDA), on Debian 12, Ubuntu 24.04 or newer: sudo ./install-dependencies.sh --apt
docs/guides/install.md lists the dependencies, and also covers Spack and Apptainer.
END
exit 1

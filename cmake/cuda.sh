#!/usr/bin/env bash
# Decides whether to build for CUDA, and provides the toolkit and libraries. Shared by install-dependencies.sh and CMake (for pip).
#   cuda.sh wanted          succeeds if this installation should be a CUDA build
#   cuda.sh version         prints the CUDA version to install
#   cuda.sh architectures   prints those of this machine's GPUs, as in CMAKE_CUDA_ARCHITECTURES; nothing if they are unknown
#   cuda.sh nvcc            prints the first nvcc that suits the driver and the GPUs, and has a host compiler
#   cuda.sh host NVCC       prints the newest g++ that this nvcc supports, or CUDAHOSTCXX
#   cuda.sh install         installs what is missing in build/cuda-libraries and build/cuda-toolkit; fails without a toolkit or NCCL
#   cuda.sh install-in DIR  installs CUDA 13 and all libraries there, whatever the system has (for packaging/wheel/build.sh)
# LOCKSTEP_CUDA is auto (the default: if there is a supported GPU), on, off, or a version such as 12.9, which implies on.
set -euo pipefail
cd "$(dirname "$0")/.."
top=$(pwd -P)
toolkit=$top/build/cuda-toolkit libraries=$top/build/cuda-libraries log=$top/build/cuda.log
toolkit_wheels='cuda-toolkit[nvcc,cccl,cudart,cublas,nvrtc]'
# The build must also load beside the NCCL and cuDNN of PyTorch 2.11, with which the GPU tests have run. The frontend has only headers.
nccl_version='2.28.*' cudnn_version='9.19.*' frontend_version='1.36.*'

request=${LOCKSTEP_CUDA:-auto}
case ${request,,} in
  auto | 1[2-9] | 1[2-9].[0-9]*) request=${request,,} ;;
  on | 1 | yes | true) request=on ;;
  off | 0 | no | false) request=off ;;
  *) echo "LOCKSTEP_CUDA is '$request'; it takes auto, on, off, or a CUDA version from 12.0 on" >&2 && exit 2 ;;
esac

query_gpus() { nvidia-smi "--query-gpu=$1" --format=csv,noheader 2>/dev/null | grep -xE '[0-9]+(\.[0-9]+)+' || true; }

# Compute capability 7.5 is the oldest that the kernels support.
architectures() { query_gpus compute_cap | tr -d . | sort -nu | awk '$1 >= 75' | paste -sd';'; }

# The newest major version that the driver runs; nothing if it is unknown.
driver_cuda() { query_gpus driver_version | awk -F. 'NR == 1 { print ($1 >= 580 ? 13 : $1 >= 525 ? 12 : 11) }'; }

wanted() {
  [ "$request" = auto ] || { [ "$request" != off ] && return || return 1; }
  [[ $(nvidia-smi -L 2>/dev/null) == *'GPU '[0-9]* ]] || return 1
  if [ "$(driver_cuda)" = 11 ] || { [ -n "$(query_gpus compute_cap)" ] && [ -z "$(architectures)" ]; }; then
    echo "building for CPUs: GPUs need compute capability 7.5 and driver 525, or newer" >&2
    return 1
  fi
}

# 13.0 is the oldest of its major version, so the build also loads beside the CUDA 13 libraries of any PyTorch.
version() {
  local chosen=$request
  [[ $chosen == 1* ]] || chosen=$(driver_cuda)
  case ${chosen:=13} in
    11 | 12) echo 12.9 ;;
    *.*) echo "$chosen" ;;
    *) echo "$chosen.0" ;;
  esac
}

major_of() { "$1" --version 2>/dev/null | sed -n 's/.*release \([0-9]*\)\..*/\1/p' | grep .; }

# NVIDIA supports a release of GCC long after it appears, so the kernels may need an older one than the other sources.
find_host_compiler() {
  local architecture compiler candidates=("${CXX:-g++}" g++ g++-{15..11} /usr/bin/g++)
  [ -z "${CUDAHOSTCXX:-}" ] || candidates=("$CUDAHOSTCXX")
  architecture=$(architectures)
  for compiler in "${candidates[@]}"; do
    compiler=$(type -P "$compiler") || continue
    "$1" -ccbin "$compiler" -std=c++20 ${architecture:+"-arch=sm_${architecture##*;}"} -ptx -x cu -include cublasLt.h -include nvrtc.h \
      /dev/null -o /dev/null &>/dev/null && echo "$compiler" && return
  done
  return 1
}

suits() {
  local major newest
  major=$(major_of "$1") && newest=$(driver_cuda) && ((major >= 12)) || return 1
  if [[ $request == 1* ]]; then ((major == ${request%%.*})); else ((major <= ${newest:-major})); fi || return 1
  find_host_compiler "$1" >/dev/null
}

find_nvcc() {
  local nvcc
  for nvcc in "${CUDACXX:-}" nvcc {"${CUDA_HOME:-}","${CUDA_PATH:-}",/usr/local/cuda,"$toolkit"}/bin/nvcc; do
    nvcc=$(type -P "$nvcc") && suits "$nvcc" && echo "$nvcc" && return
  done
  return 1
}

# install_wheels PREFIX REQUIREMENT...: merges NVIDIA's wheels into PREFIX/{bin,include,lib}, the layout that nvcc and CMake expect.
install_wheels() {
  local staging=$1.partial part library options=()
  echo "installing with pip in ${1#"$top"/}: ${*:2} (log: build/cuda.log)"
  # Only the toolkit needs its dependencies. No Python code is used, so any Python version will do for the frontend's headers.
  [ "$1" = "$toolkit" ] || options=(--no-deps --python-version 3.12)
  rm -rf "$staging"
  "${LOCKSTEP_PYTHON:-python3}" -m pip install --only-binary :all: --no-compile "${options[@]}" --target "$staging" "${@:2}" </dev/null >>"$log" 2>&1 ||
    { tail -n 3 "$log" && rm -rf "$staging" && return 1; }
  mkdir -p "$1"/{include,lib} && ln -sfn lib "$1/lib64" || return
  for part in "$staging"/nvidia/*/{bin,include,lib,nvvm} "$staging"/{include,*.dist-info}; do # the last has the licence
    [ ! -d "$part" ] || cp -alf "$part" "$1" || return
  done
  for library in "$1"/lib/lib*.so.*; do [ ! -f "$library" ] || ln -sf "${library##*/}" "${library%.so.*}.so"; done
  rm -rf "$staging"
}

# The wheels of CUDA 12 have no nvcc. These packages bring neither a C++ compiler nor MPI, so the system's stay in use.
install_conda_toolkit() {
  local tool
  for tool in micromamba mamba "${MAMBA_EXE:-}" conda "${CONDA_EXE:-}"; do
    tool=$(type -P "$tool") || continue
    echo "installing CUDA $1 in build/cuda-toolkit, using $tool (log: build/cuda.log)"
    "$tool" create --yes --prefix "$toolkit" --override-channels --channel conda-forge "cuda-version=$1" \
      cuda-nvcc-impl cuda-cudart-dev cuda-nvrtc-dev libcublas-dev </dev/null >>"$log" 2>&1 && return
    tail -n 3 "$log"
    return 1
  done
  echo "CUDA $1 is on conda-forge, but micromamba, mamba and conda are not on PATH."
  return 1
}

install_toolkit() {
  local version
  version=$(version)
  rm -rf "$toolkit" "$libraries"
  if [[ $version != 12* ]] && install_wheels "$toolkit" "$toolkit_wheels==$version.*"; then return; fi
  rm -rf "$toolkit"
  install_conda_toolkit "$version"
}

# missing_libraries NVCC: prints those of NCCL, cuDNN and cuDNNFrontend that CMake does not find.
missing_libraries() {
  local probe status=0
  if [[ $1 == "$toolkit"/* ]]; then # the system's libraries may be for another CUDA version
    for probe in NCCL:nccl cuDNN:cudnn cuDNNFrontend:cudnn_frontend; do
      [ -f "$libraries/include/${probe#*:}.h" ] || printf '%s ' "${probe%:*}"
    done
    return 0
  fi
  probe=$(mktemp -d) || return
  cmake -S cmake/probe/cuda -B "$probe" "-DCMAKE_CUDA_COMPILER=$1" >"$probe/log" 2>&1 || { cat "$probe/log" >&2 && status=1; }
  sed -n 's/^-- missing: //p' "$probe/log"
  rm -rf "$probe"
  return $status
}

install() {
  local nvcc major missing wheels=()
  mkdir -p build && : >"$log"
  nvcc=$(find_nvcc) || { install_toolkit && nvcc=$(find_nvcc); } ||
    { echo "There is no CUDA Toolkit (12 or newer) that supports this driver, these GPUs and a g++ on PATH." \
      "CUDA 12.9 needs g++ 14 or older, and 13.0 needs 15 or older: set CUDAHOSTCXX, or run ./install-dependencies.sh --conda." && return 1; }
  major=$(major_of "$nvcc")
  [ -f "$libraries/cuda-$major" ] || rm -rf "$libraries"
  missing=" $(missing_libraries "$nvcc") " || return
  mkdir -p "$libraries" && touch "$libraries/cuda-$major"
  [[ $missing != *' NCCL '* ]] || install_wheels "$libraries" "nvidia-nccl-cu$major==$nccl_version" || { echo "NCCL cannot be installed." && return 1; }
  [[ $missing != *' cuDNN '* ]] || wheels+=("nvidia-cudnn-cu$major==$cudnn_version")
  [[ $missing != *' cuDNNFrontend '* ]] || wheels+=("nvidia-cudnn-frontend==$frontend_version")
  [ ${#wheels[@]} -eq 0 ] || install_wheels "$libraries" "${wheels[@]}" ||
    echo "cuDNN cannot be installed: PyTorch models will run on GPUs, but the built-in models with convolutions or attention will not."
}

install_in() {
  mkdir -p build && : >"$log"
  toolkit=$1 install_wheels "$1" "$toolkit_wheels==13.0.*"
  install_wheels "$1" "nvidia-nccl-cu13==$nccl_version" "nvidia-cudnn-cu13==$cudnn_version" "nvidia-cudnn-frontend==$frontend_version"
}

case ${1:-} in
  wanted) wanted ;;
  version) version ;;
  architectures) architectures ;;
  nvcc) find_nvcc ;;
  host) find_host_compiler "${2:?give nvcc}" ;;
  install) install ;;
  install-in) install_in "${2:?give the directory}" ;;
  *) sed -n '2,/^set/s/^# //p' cmake/cuda.sh >&2 && exit 2 ;;
esac

#!/bin/sh
# The entry of a container (launch/container.h), embedded without these two lines.

# The first process in the container: DIRECTORY TMPDIR LOCKSTEP PYTHON ARGUMENT...
# It runs the image's own lockstep if there is one, and otherwise LOCKSTEP, which is that of the host.
if [ -n "${LOCKSTEP_ENTRY_REPORTS:-}" ]; then # to launch/ranks/container_relay.cpp
  (echo $$ >&9) 2>/dev/null
  exec 9>&-
fi
unset LOCKSTEP_ENTRY LOCKSTEP_ENTRY_REPORTS
[ -z "${LOCKSTEP_STOP_FILE:-}" ] || trap '' TERM USR1 USR2 # the runtime may have reset what the wrapper ignored
cd "$1" || exit 2
[ ! -d "$2" ] || export TMPDIR="$2"
program=$3 python=$4 prefix=${3%/bin/lockstep}
shift 4
export LOCKSTEP_IN_CONTAINER=1

# Prints the MPI library that PyTorch is linked with. PyTorch loads it before Lockstep can choose one, and a process cannot use two.
mpi_of_pytorch() {
  torch=$("$python" -c 'import importlib.util as u; print(u.find_spec("torch").submodule_search_locations[0])') &&
    ldd "$torch/lib/libtorch_global_deps.so" | sed -En 's/^\s*libmpi(ch|_gnu\w*|_cray)?\.so\S* => (\/.*) \(0x.*/\2/p' | head -n 1
} 2>/dev/null

# Preloads the given dependencies of the mounted MPI library if the image's LD_LIBRARY_PATH would replace them with other versions.
preload_shadowed() {
  for library; do
    if (IFS=: && for each in ${LD_LIBRARY_PATH:-}; do [ ! -e "$each/${library##*/}" ] || exit 0; done && exit 1); then
      export LD_PRELOAD="${LD_PRELOAD:+$LD_PRELOAD:}$library"
    fi
  done
}

# use_mounted LIBRARY PACKAGE selects a mounted MPI library.
# The image keeps its libfabric and UCX if they fit, because NCCL's plugins need those.
use_mounted() {
  LOCKSTEP_LIBMPI=$prefix/lib/$1 bundled=$prefix/lib/$2
  if [ "$2" = openmpi ]; then
    unset OPAL_LIBDIR OPAL_DATADIR PMIX_PREFIX PMIX_INSTALL_PREFIX PRTE_PREFIX
    export OPAL_PREFIX="$prefix"
    preload_shadowed "$bundled"/libpmix.so.* "$bundled"/libprrte.so.* "$prefix"/lib/libopen-pal.so.*
  fi
  [ -n "${LD_LIBRARY_PATH:-}" ] || return 0
  case $(ldd -r "$LOCKSTEP_LIBMPI" 2>&1) in
    *'not found'* | *'undefined symbol'*) preload_shadowed "$bundled"/lib*.so.* ;;
  esac
}

# Sets LOCKSTEP_LIBMPI. If the mounted environment has no MPI library for this launcher, the wheel's loader chooses one.
choose_mpi() {
  [ ! -e "${LOCKSTEP_LIBMPI:-}" ] || return 0
  LOCKSTEP_LIBMPI=$(mpi_of_pytorch)
  export LOCKSTEP_LIBMPI
  [ -z "$LOCKSTEP_LIBMPI" ] || return 0
  if [ -e "$prefix/lib/libmpi.so.12" ] && [ -z "${PMIX_RANK:-}" ]; then # MPICH is first, because pip has replaced Open MPI's mpirun
    use_mounted libmpi.so.12 mpich
  elif [ -e "$prefix/lib/libmpi.so.40" ] && [ -z "${PMI_RANK:-}" ]; then
    use_mounted libmpi.so.40 openmpi
  fi
}

own=$(command -v lockstep) origin=host
# shellcheck disable=SC3013 # dash and BusyBox have -ef
if [ -n "$own" ] && ! [ "$own" -ef "$program" ]; then
  program=$own origin=image
elif [ -e "$prefix/lib/lockstep/liblockstep_loader.so" ]; then
  choose_mpi
elif [ "$1" != inspect-image ] && ! "$program" --version >/dev/null 2>&1; then
  echo "lockstep: config error: the image has no Lockstep, and '$program' does not run in it
  hint: use the binary wheel, which is mounted into the image (docs/guides/containers.md), or install Lockstep in the image" >&2
  exit 2
fi

if [ -n "${PMIX_RANK:-}${PMI_RANK:-}" ]; then
  # Each rank has its own container, and cannot read the memory of another. Slurm's PMIx files are not mounted.
  export OMPI_MCA_smsc="${OMPI_MCA_smsc:-^cma}" MPIR_CVAR_CH4_CMA_ENABLE="${MPIR_CVAR_CH4_CMA_ENABLE:-0}" \
    OMPI_MCA_btl_vader_single_copy_mechanism="${OMPI_MCA_btl_vader_single_copy_mechanism:-none}" \
    FI_SHM_DISABLE_CMA="${FI_SHM_DISABLE_CMA:-1}" UCX_TLS="${UCX_TLS:-^cma}" \
    UCX_POSIX_USE_PROC_LINK="${UCX_POSIX_USE_PROC_LINK:-n}" PMIX_MCA_gds="${PMIX_MCA_gds:-hash}"
fi

if [ "$1" = inspect-image ]; then # for slurm/submission/image.cpp
  echo "origin: $origin"
  "$program" --version || exit 0
  [ -z "$python" ] || exec "$python" -c 'import sys, torch
print("python: %d.%d %s\ntorch: %s" % (sys.version_info[0], sys.version_info[1], sys.executable, torch.__version__))'
  exit 0
fi
exec "$program" "$@"

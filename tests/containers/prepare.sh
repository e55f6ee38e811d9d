#!/usr/bin/env bash
# prepare.sh: installs Apptainer and builds images with the PyTorch of the python3 on PATH. Prints their directory, which is kept
# for later runs. Needs root, micromamba, debootstrap and patchelf. The images are directories, which need no access to FUSE.
#
#   bin/apptainer   conda-forge's build
#   plain           Debian with only Python and PyTorch
#   foreign         also Debian's Open MPI 4, with OPAL_PREFIX and LD_LIBRARY_PATH set as in vendors' images
#   linked          the same, but PyTorch loads that library, as NVIDIA's build does
#   empty           Debian and Python without PyTorch
set -euo pipefail
place=/var/tmp/lockstep-containers
packages=$(python3 -c 'import pathlib, torch; print(pathlib.Path(torch.__file__).parents[1])')
installed=usr/local/lib/python3.11/dist-packages
mirror=$(apt-get indextargets --format "\$(ORIGIN) \$(REPO_URI)" 'Created-By: Packages' | sed -n 's/^Debian //p' | head -1)

# Hard links cost no space, so nothing may change a file of an image in place.
link_tree() { cp -al "$@" 2>/dev/null || cp -a --remove-destination "$@"; }

install_apptainer() {
  micromamba create -q -y -p "$place/apptainer" -c conda-forge apptainer
  mkdir -p bin
  ln -sf ../apptainer/bin/apptainer bin
}

make_empty() {
  rm -rf --one-file-system empty
  unshare --mount --pid --fork debootstrap --variant=minbase --include=python3 bookworm empty "$mirror"
  chown 65534 empty empty/srv # Charliecloud creates its mount points in the image
  mkdir -p empty/.singularity.d/env empty/ch
  set_variables empty LANG=C.UTF-8
}

# Usage: set_variables IMAGE NAME=VALUE... Sets the image's environment for both runtimes.
set_variables() {
  rm -f "$1/.singularity.d/env/90-environment.sh" "$1/ch/environment"
  printf 'export %s\n' "${@:2}" >"$1/.singularity.d/env/90-environment.sh"
  printf '%s\n' PATH=/usr/local/bin:/usr/bin:/bin "${@:2}" >"$1/ch/environment"
}

add_pytorch() {
  mkdir -p "$1/$installed"
  link_tree "$packages/." "$1/$installed"
  rm -rf "${1:?}/$installed"/mpi4py*
  chroot "$1" env -i /usr/bin/python3 -c 'import torch._dynamo, torch.distributed.optim' # writes the bytecode
}

make_plain() {
  cp -a empty plain
  add_pytorch plain
}

make_foreign() {
  cp -a empty foreign
  cp /etc/hosts /etc/resolv.conf foreign/etc
  unshare --mount --pid --fork chroot foreign apt-get install -qy --no-install-recommends openmpi-bin
  set_variables foreign OPAL_PREFIX=/usr LD_LIBRARY_PATH=/usr/lib/x86_64-linux-gnu
  add_pytorch foreign
}

make_linked() {
  local library=$installed/torch/lib/libtorch_global_deps.so
  link_tree foreign linked
  rm "linked/$library"
  patchelf --add-needed libmpi.so.40 --output "linked/$library" "foreign/$library"
}

prepare() {
  [[ $packages == */python3.11/* ]] || { echo "the images need the packages of Python 3.11, not $packages" && exit 2; }
  [ -x bin/apptainer ] || install_apptainer
  [ -d empty/ch ] || make_empty
  local recipe image
  recipe=$(ls -d "$packages"/*.dist-info && declare -f)
  [ "$(cat recipe 2>/dev/null)" != "$recipe" ] || return 0
  rm -rf --one-file-system recipe plain foreign linked
  for image in plain foreign linked; do "make_$image"; done
  echo "$recipe" >recipe
}

umask 022
mkdir -p $place
cd $place
exec 9>lock
flock 9
trap '[ $? = 0 ] || tail -n 20 log >&3' EXIT
exec 3>&2
prepare >log 2>&1
echo $place

#!/usr/bin/env bash
# To be sourced in the top directory. Installs the compiler and the libraries for aarch64, in the same way on x86-64 and on aarch64.
# Four libraries are Debian 12's builds, which need glibc 2.34.

# use_aarch64 TOOLS LIBRARIES: makes CMake build with these two prefixes.
use_aarch64() {
  export PATH=$1/bin:$PATH CC=$1/bin/gcc CXX=$1/bin/g++ CMAKE_TOOLCHAIN_FILE=$PWD/cmake/aarch64.cmake
  export LOCKSTEP_AARCH64_PREFIX=$2 QEMU_LD_PREFIX=$1/aarch64-conda-linux-gnu/sysroot
}

# download_arm64 DIRECTORY ARGUMENT...: runs apt-get for arm64 with a state of its own, so the system's packages stay as they are.
download_arm64() (
  mkdir -p "$1"/{lists,archives}/partial && cd "$1" && touch status
  apt=(apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o APT::Sandbox::User="$(id -un)"
    -o Dir::State="$PWD" -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD")
  [ -f updated ] || { "${apt[@]}" update && touch updated; }
  "${apt[@]}" --download-only --no-install-recommends "${@:2}"
)

# add_debian_package PREFIX NAME LICENCE SONAME DEB...: unpacks the packages into PREFIX, and records them as conda would, for
# notices.py. SONAME is empty if there is no shared library.
add_debian_package() {
  local prefix=$1 name=$2 licence=$3 soname=$4 tree=$1/debian/$2 deb
  download_arm64 "$prefix/debian" download "${@:5}"
  for deb in "${@:5}"; do dpkg-deb --extract "$prefix/debian/$deb"_*.deb "$tree"; done
  find "$tree" -name '*.pc' -exec sed -i "s|^prefix=.*|prefix=$prefix|" {} \; -exec mv {} "$prefix/lib/pkgconfig" \;
  cp -a "$tree"/usr/{include,lib} "$prefix"
  [ -z "$soname" ] || cp "$prefix/lib/aarch64-linux-gnu/$soname" "$prefix/lib"
  install -D -m 644 -t "$tree/info/licenses" "$tree/usr/share/doc/$5/copyright"
  [ "$licence" != Apache-2.0 ] || cp LICENSE "$tree/info/licenses" # Debian's file only refers to the text
  printf '{"name": "%s", "version": "%s", "license": "%s", "extracted_package_dir": "%s", "files": ["lib/%s"]}\n' \
    "$name" "$(dpkg-deb --field "$prefix/debian/$5"_*.deb Version)" "$licence" "$tree" "$soname" >"$prefix/conda-meta/$name.json"
}

# install_aarch64 TOOLS LIBRARIES: creates a prefix with the programs for this machine, and one with the libraries for aarch64.
install_aarch64() {
  local create=(micromamba create -q -y --no-pyc --override-channels -c conda-forge) tool
  "${create[@]}" -p "$1" gxx_impl_linux-aarch64=15 sysroot_linux-aarch64=2.34 'cmake>=4.4' ninja pkg-config 'patchelf>=0.19' \
    python=3.12 pip
  for tool in ar g++ gcc nm ranlib strip; do ln -sf "aarch64-conda-linux-gnu-$tool" "$1/bin/$tool"; done
  # The linker's package has the text of the GPL.
  CONDA_OVERRIDE_GLIBC=2.34 "${create[@]}" -p "$2" --platform linux-aarch64 'hdf5=1.14=nompi*' spdlog yaml-cpp nlohmann_json pcre2 \
    zlib zstd bzip2 liblzma-devel libjpeg-turbo libpng libtiff libwebp-base libgomp ld_impl_linux-aarch64
  add_debian_package "$2" onednn Apache-2.0 libdnnl.so.2 libdnnl2 libdnnl-dev
  add_debian_package "$2" libzip BSD-3-Clause libzip.so.4 libzip4 libzip-dev
  add_debian_package "$2" liblzf BSD-2-Clause liblzf.so.1 liblzf1 liblzf-dev
  add_debian_package "$2" cxxopts MIT '' libcxxopts-dev
  add_debian_package "$2" gtest BSD-3-Clause '' libgtest-dev # for .ci/stage/aarch64
}

# The compiler and libraries of the binary wheel. packaging/wheel/build.sh installs them in build/manylinux/conda.
name: lockstep-wheel
channels:
  - conda-forge
  - nodefaults
dependencies:
  - sysroot_linux-64=2.28 # the glibc of manylinux_2_28
  - gxx=16
  - binutils
  - cmake>=4.4
  - ninja
  - pkg-config
  - patchelf>=0.19
  - python=3.12
  - pip
  - hdf5=2.2=nompi*
  - onednn=3.13=*omp*
  - cxxopts
  - spdlog
  - yaml-cpp
  - nlohmann_json
  - pcre2
  - zlib
  - zstd
  - liblzma-devel
  - libzip
  - liblzf
  - libjpeg-turbo
  - libpng
  - libtiff
  - libwebp-base

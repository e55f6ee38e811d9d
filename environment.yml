# The build dependencies from conda-forge, for systems where you are not root. ./install-dependencies.sh installs them in build/conda.
name: lockstep
channels:
  - conda-forge
  - nodefaults
dependencies:
  - mpich
  - gxx>=16
  - binutils
  - cmake>=4.4
  - ninja
  - pkg-config
  - hdf5=*=nompi*
  - onednn=*=*omp*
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
  - blosc-hdf5-plugin
  - libjpeg-turbo
  - libpng
  - libtiff
  - libwebp-base
  - gtest

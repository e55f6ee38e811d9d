"""The Spack package, for Spack 1.0 or newer. It builds the committed state of the checkout that
contains this file."""

from pathlib import Path

from spack.package import conflicts, depends_on, license, variant, version
from spack_repo.builtin.build_systems.cmake import CMakePackage


class Lockstep(CMakePackage):  # type: ignore[misc]
    """Data-parallel training of neural networks over MPI."""

    git = Path(__file__).joinpath("../../../../../../..").resolve().as_uri()

    license("Apache-2.0")
    version("main", branch="main")

    variant("images", default=True, description="Read JPEG, PNG, TIFF and WebP files")

    depends_on("c", type="build")
    depends_on("cxx", type="build")
    depends_on("cmake@4.4:", type="build")
    depends_on("pkgconfig", type="build")
    conflicts("%gcc@:15")

    depends_on("mpi@3.1:", type=("build", "link", "run"))
    depends_on("cxxopts@3.1:")
    depends_on("hdf5@1.10:")
    depends_on("iconv")
    depends_on("libzip")
    depends_on("nlohmann-json")
    depends_on("onednn@2.6: cpu_runtime=omp")
    depends_on("pcre2")
    depends_on("spdlog")
    depends_on("xz")
    depends_on("yaml-cpp")
    depends_on("zlib-api")
    depends_on("zstd@1.4:")

    depends_on("jpeg", when="+images")
    depends_on("libpng", when="+images")
    depends_on("libtiff", when="+images")
    depends_on("libwebp+libwebpdemux", when="+images")

    def cmake_args(self) -> "list[str]":
        return [
            self.define("LOCKSTEP_TESTS", False),
            self.define("LOCKSTEP_JOIN_LIBRARY", True),
            self.define("LOCKSTEP_ONEDNN", "REQUIRED"),
        ]

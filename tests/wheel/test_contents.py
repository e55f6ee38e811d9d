"""What the wheel contains, and what it needs from the system."""

import re
import subprocess
import zipfile

import pytest
from conftest import HAS_CUDA, PREFIX, WHEEL

# Check the licence before you add a library.
ALLOWED = {
    "bzip2": ("bzip2-1.0.6", "libbz2"),
    "cxxopts": ("MIT",),
    "fmt": ("MIT", "libfmt"),
    "hdf5": ("BSD-3-Clause", "libhdf5"),
    "lerc": ("Apache-2.0", "libLerc"),
    "libaec": ("BSD-2-Clause", "libsz"),
    "libdeflate": ("MIT", "libdeflate"),
    "libgomp": ("GPL-3.0-only WITH GCC-exception-3.1", "libgomp"),
    "libjpeg-turbo": ("IJG AND BSD-3-Clause AND Zlib", "libjpeg"),
    "liblzf": ("BSD-2-Clause", "liblzf"),
    "liblzma": ("0BSD", "liblzma"),
    "libpng": ("zlib-acknowledgement", "libpng16"),
    "libstdcxx": ("GPL-3.0-only WITH GCC-exception-3.1", "libstdc++"),
    "libtiff": ("HPND", "libtiff"),
    "libwebp-base": ("BSD-3-Clause", "libsharpyuv", "libwebp", "libwebpdemux"),
    "libzip": ("BSD-3-Clause", "libzip"),
    "libzlib": ("Zlib", "libz"),
    "nlohmann_json": ("MIT",),
    "onednn": ("Apache-2.0", "libdnnl"),
    "pcre2": ("BSD-3-Clause", "libpcre2-8"),
    "spdlog": ("MIT", "libspdlog"),
    "stb": ("MIT OR Unlicense",),
    "yaml-cpp": ("MIT", "libyaml-cpp"),
    "zstd": ("BSD-3-Clause", "libzstd"),
}
OWN = {
    "lockstep",
    "liblockstep",
    "liblockstep_core",
    "liblockstep_loader",
    "liblockstep_redirect",
    "libomitted",
}
SYSTEM = {"ld-linux-x86-64", "libc", "libdl", "libgcc_s", "libm", "libpthread", "librt", "libmpi"}
NVIDIA = {"libcublasLt", "libcudart", "libcudnn", "libnccl", "libnvrtc"}  # never bundled
if HAS_CUDA:
    OWN |= {"liblockstep_cuda", "liblockstep_core_cuda"}
    for headers in "nvidia_cuda_cccl", "nvidia_cuda_runtime", "nvidia_cudnn_frontend":
        ALLOWED[headers] = ("see its directory",)
# These are the newest symbol versions in manylinux_2_28 and in the libgomp of PyTorch 2.1.
NEWEST = {"GLIBC": (2, 28), "GCC": (7, 0, 0), "GOMP": (4, 5), "OMP": (4, 5)}


def stem(name):
    return re.sub(r"(-lockstep)?\.so.*", "", name)


def readelf(option, binary):
    return subprocess.check_output(["readelf", "--wide", option, binary], text=True)


@pytest.fixture(scope="module")
def files():
    with zipfile.ZipFile(WHEEL) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


@pytest.fixture(scope="module")
def binaries(files):
    """As installed."""
    return [
        PREFIX / name.split(".data/data/")[1]
        for name, content in files.items()
        if content.startswith(b"\x7fELF")
    ]


def test_wheel_is_small_and_serves_every_python():
    assert WHEEL.stat().st_size <= (100_000_000 if HAS_CUDA else 35_000_000)
    assert WHEEL.name.endswith("-py3-none-manylinux_2_28_x86_64.whl")


def test_libraries_are_those_of_the_allow_list(binaries):
    allowed = {library for _, *libraries in ALLOWED.values() for library in libraries}
    assert {stem(binary.name) for binary in binaries} == allowed | OWN


def test_each_package_has_its_allowed_licence_and_the_text(files):
    notices = {
        name.split("/third-party/")[1]: text
        for name, text in files.items()
        if "/third-party/" in name
    }
    rows = [
        line.split("\t") for line in notices["README.txt"].decode().splitlines() if "\t" in line
    ]
    assert {
        name: (licence, *map(stem, sonames.split())) for name, _, licence, sonames in rows
    } == ALLOWED
    assert {
        name.split("/")[0] for name, text in notices.items() if "/" in name and len(text) > 500
    } == set(ALLOWED)


def test_binaries_need_only_glibc_2_28_and_mpi(binaries):
    bundled = {binary.name for binary in binaries}
    for binary in binaries:
        dynamic = readelf("--dynamic", binary)
        external = SYSTEM | NVIDIA if "_cuda." in binary.name else SYSTEM
        assert {
            stem(name) for name in set(re.findall(r"NEEDED.*\[(.*)\]", dynamic)) - bundled
        } <= external, binary
        assert all(
            re.fullmatch(r"\$ORIGIN[^:]*", path)
            for path in re.findall(r"R(?:UN)?PATH.*\[(.*)\]", dynamic)
        )
        needs = readelf("--version-info", binary).partition("Version needs section")[2]
        for family, version in re.findall(r"Name: (GLIBC|GCC|G?OMP)_(\S+)", needs):
            assert tuple(map(int, version.split("."))) <= NEWEST[family], (binary, family, version)


def test_bundled_symbols_cannot_clash_with_those_of_pytorch(binaries):
    private = [binary for binary in binaries if "-lockstep.so" in binary.name]
    assert len(private) > 20
    for binary in private:
        rows = [line.split() for line in readelf("--dyn-syms", binary).splitlines()]
        names = [row[7] for row in rows if len(row) > 7 and row[6].isdigit() and row[4] != "LOCAL"]
        assert names and [name for name in names if ".lockstep" not in name] == [], binary


def test_process_with_pytorch_has_one_openmp_runtime(run):
    for modules in ("import torch; library()", "library(); import torch"):
        code = (
            f"from lockstep._base.library import library; {modules}; "
            "print(open('/proc/self/maps').read())"
        )
        assert (
            len(
                set(
                    re.findall(
                        r"/\S*/lib[gi]?omp[^/\s]*$", run("python3", "-c", code), re.MULTILINE
                    )
                )
            )
            == 1
        )

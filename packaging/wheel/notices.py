"""Collects the licences of the third-party code in the binary wheel from its conda packages."""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path
from typing import Any

HEADER_ONLY = ("cxxopts", "nlohmann_json")
# The CUDA wheel has code from the headers of these packages of pip, and none of their libraries.
CUDA_HEADERS = ("nvidia_cuda_cccl", "nvidia_cuda_runtime", "nvidia_cudnn_frontend")
INTRODUCTION = """\
This wheel contains the following software. Each directory here has the licence of one package.

The libraries in lib/lockstep are conda-forge's builds of these versions, whose recipes name their
source code, or Debian's if the version has a Debian revision. Only their file names, symbol names
and search paths were changed. libgomp and libstdc++ are part of GCC, whose source code is at
https://gcc.gnu.org/releases.html.
This software is based in part on the work of the Independent JPEG Group.

"""

Package = dict[str, Any]  # a record in conda-meta


def licence_files(package: Package, conda: Path, packages: dict[str, Package]) -> list[Path]:
    def texts(owner: Package) -> Path:
        return Path(owner["extracted_package_dir"], "info/licenses")

    files = [file for file in texts(package).rglob("*") if file.is_file()]
    files += [
        conda / name
        for name in package["files"]
        if re.match(r"share/(licenses/|doc/.*/LICEN[CS]E)", name)
    ]
    if not files:
        sys.exit(
            f"the package {package['name']} has no licence file: remove build/manylinux, and "
            "build again"
        )
    if "GCC-exception" in package["license"]:  # these packages have only the text of the exception
        linker = packages.get("ld_impl_linux-64") or packages["ld_impl_linux-aarch64"]
        files.append(texts(linker) / "COPYING3")
    return files


def write_stb_notice(conda: Path, directory: Path) -> str:
    """Copies the licence from the end of stb's header, and returns stb's line of the index."""
    header = (conda / "include/stb/stb_image.h").read_text(encoding="utf-8")
    (directory / "stb").mkdir()
    (directory / "stb/LICENSE").write_text(
        header[header.rindex("This software is available under") :].rstrip("*/\n")
    )
    version = header.split()[3].lstrip("v")
    return f"stb\t{version}\tMIT OR Unlicense\t\n"


def write_cuda_notice(name: str, cuda: Path, directory: Path) -> str:
    """Copies the licences of one of NVIDIA's packages, and returns its line of the index."""
    (info,) = cuda.glob(f"{name}-*.dist-info")
    shutil.copytree(info / "licenses", directory / name)
    return f"{name}\t{info.stem.partition('-')[2]}\tsee its directory\t\n"


def write_notices(libraries: list[Path], conda: Path, cuda: Path | None, directory: Path) -> None:
    """Copies the licences, and writes an index with each package's name, version, licence and
    libraries. `cuda` is the toolkit of the CUDA wheel."""
    records = (
        json.loads(file.read_text(encoding="utf-8")) for file in conda.glob("conda-meta/*.json")
    )
    packages: dict[str, Package] = {record["name"]: record for record in records}
    owners = {conda / file: name for name, package in packages.items() for file in package["files"]}
    contents: dict[str, list[str]] = {name: [] for name in HEADER_ONLY}
    for library in libraries:
        contents.setdefault(owners[library.resolve()], []).append(library.name)

    index = INTRODUCTION
    for name, sonames in sorted(contents.items()):
        package = packages[name]
        (directory / name).mkdir(parents=True)
        for file in licence_files(package, conda, packages):
            shutil.copyfile(file, directory / name / file.name)
        index += f"{name}\t{package['version']}\t{package['license']}\t{' '.join(sonames)}\n"
    index += write_stb_notice(conda, directory)
    if cuda is not None:
        index += "".join(write_cuda_notice(name, cuda, directory) for name in CUDA_HEADERS)
    (directory / "README.txt").write_text(index, encoding="utf-8")

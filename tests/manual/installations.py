"""Installs Lockstep for an ordinary user, with the blocks of the installation guide that are marked
`installs`.

It runs as root in a mount namespace of its own, where the user's home is /srv/new user. The
checkout in that home is kept between runs, so that its builds are incremental.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import TextIO

from pages import Block, Page, PageError, split_commands
from reader import Reader
from shell import NOBODY, ROOT, Shell, give_to_user

GUIDE = "docs/guides/install.md"
LAB = Path("/srv")
HOME = LAB / "new user"
CHECKOUT = HOME / "lockstep"
SCRATCH = LAB / "scratch"
FIXTURES = LAB / "fixtures"
PACKAGES = LAB / "packages"
# Conda is outside the home directory, because conda-forge's compiler cannot have a space in its
# path.
CONDA = LAB / "conda"
KEPT = ("lockstep", ".cache")
NETWORK = re.compile(
    r"(?i)((https?|no)_proxy|SSL_CERT_\w+|\w+_CA_BUNDLE|PIP_(CERT|INDEX_URL|DEFAULT_TIMEOUT)|HF_HUB_\w+)"
)
SIDE_DOORS = re.compile(r"OMPI_|PRTE_|MPIR_|LOCKSTEP_|PYTHON|LD_")
COMPILER_CACHE = {
    "CMAKE_C_COMPILER_LAUNCHER": "ccache",
    "CMAKE_CXX_COMPILER_LAUNCHER": "ccache",
    "CCACHE_SLOPPINESS": "pch_defines,time_macros,include_file_mtime,include_file_ctime",
    "CCACHE_BASEDIR": str(LAB),
    "CCACHE_NOHASHDIR": "1",
}
# This shell function lets pip find PyTorch and the other packages of this interpreter in the new
# environment, which saves a download of several GB.
SHARE_PACKAGES = f"""pip() {{
  python3 -c 'import pathlib, sys, sysconfig
if sys.version_info[:2] == {tuple(sys.version_info[:2])}:
    pathlib.Path(sysconfig.get_path("purelib"), "shared.pth").write_text("{PACKAGES}")' && command pip "$@"
}}"""


def call(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def mount(source: Path, target: Path, options: str = "bind") -> None:
    target.mkdir(exist_ok=True)
    call("mount", "-o", options, source, target)


def prepare_lab(directory: Path) -> None:
    """Sets up the lab in which the pages run. `directory` holds what appears below /srv."""
    directory.mkdir(parents=True, exist_ok=True)
    directory.chmod(0o755)
    mount(directory, LAB)
    call("mount", "-t", "tmpfs", "tmpfs", "/dev/shm")
    for own in HOME, CONDA:
        own.mkdir(exist_ok=True)
        give_to_user(own)
    call(
        "rm",
        "-rf",
        SCRATCH,
        FIXTURES,
        CONDA / "envs",
        HOME / ".cache/lockstep",  # the pages show a first start
        *(each for each in HOME.iterdir() if each.name not in KEPT),
    )
    SCRATCH.mkdir()
    shutil.copytree(ROOT / "tests/manual/fixtures", FIXTURES)
    shutil.copytree(ROOT / "examples", FIXTURES / "examples")
    mount(Path(sysconfig.get_path("purelib")), PACKAGES, "bind,ro")
    # The user cannot write bytecode into PyTorch's directory, so without this import each rank
    # would compile PyTorch's modules again.
    call(
        "env",
        "-i",
        sys.executable,
        "-c",
        "import torch._dynamo, torch.distributed.optim, torchvision",
    )


def prepare_containers() -> None:
    """Provides the container runtimes and images for the page that uses them."""
    (FIXTURES / "runtimes").symlink_to(call(ROOT / "tests/containers/prepare.sh").strip())


def copy_checkout() -> None:
    """Copies the working tree into a repository of the test's user. Unchanged files keep their
    timestamps."""
    incoming = SCRATCH / "incoming"
    for name in call(
        "git", "-C", ROOT, "ls-files", "-z", "--cached", "--others", "--exclude-standard"
    ).split("\0"):
        if (ROOT / name).is_file():
            (incoming / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, incoming / name)
    keep = ["--exclude=/build", "--exclude=/.git"]
    call(
        "rsync",
        "-rlpcog",
        "--delete",
        *keep,
        f"--chown={NOBODY}:{NOBODY}",
        f"{incoming}/",
        CHECKOUT,
    )


def copy_build(build: Path) -> None:
    """Copies from an existing build the files that ./quickstart.sh would leave in the checkout."""
    target = CHECKOUT / "build/release"
    target.mkdir(parents=True)
    call("cp", "-rL", *(build / name for name in ("lockstep", "lib", "share")), target)
    call("chown", "-R", f"{NOBODY}:{NOBODY}", CHECKOUT)


def remove_mpi() -> None:
    """Deletes the system's MPI libraries and launchers, in this mount namespace only."""
    upper, work = SCRATCH / "upper", SCRATCH / "work"
    upper.mkdir()
    work.mkdir()
    call(
        "mount",
        "-t",
        "overlay",
        "overlay",
        "-o",
        f"lowerdir=/usr,upperdir={upper},workdir={work}",
        "/usr",
    )
    call("find", "/usr/bin", "/usr/lib", "-maxdepth", "2", "-regextype", "posix-extended", "-regex",
         r".*/(mpi[a-zCX+].*|openmpi|o(rte|mpi|pal).*|hydra_.*|lib(mpi|mpich|open-(pal|rte))[._].*)",
         "-prune", "-exec", "rm", "-rf", "{}", "+")  # fmt: skip


def installation_blocks(installation: str) -> list[Block]:
    return [
        each for each in Page.read(ROOT, GUIDE).blocks if installation in each.words("installs")
    ]


def require_in_guide(block: Block) -> None:
    """Raises PageError unless the installation commands of `block` are also in the installation
    guide, where they are tested."""
    for installation in block.words("installs"):
        guide = "".join(each.text for each in installation_blocks(installation))
        tested = [shlex.split(each, comments=True) for each in split_commands(guide, GUIDE)]
        for command, _ in block.commands():
            if shlex.split(command, comments=True) not in tested:
                raise PageError(
                    f"{block.place}: {GUIDE} does not install '{installation}' with "
                    f"`{command.strip()}`"
                )


def install(installation: str, build: Path | None, log: TextIO) -> dict[str, str]:
    """Returns the user's environment afterwards. With `build`, that build takes the place of
    ./quickstart.sh."""
    login = {name: value for name, value in os.environ.items() if NETWORK.fullmatch(name)}
    login.update(
        HOME=str(HOME),
        USER="nobody",
        SHELL="/bin/bash",
        LANG="C.UTF-8",
        PATH="/usr/local/bin:/usr/bin:/bin",
    )
    login["MAMBA_ROOT_PREFIX"] = str(CONDA)
    cache = COMPILER_CACHE if shutil.which("ccache") else {}
    if build:
        copy_build(build)
    else:
        copy_checkout()
    with Shell({**login, **cache}, CHECKOUT, SCRATCH, log, slurm=False) as shell:
        shell.timeout_s *= 4
        shell.run(SHARE_PACKAGES, GUIDE)
        if not build:
            shell.run(
                "git init -q && git add -A && git -c user.name=nobody -c user.email= commit -qm . "
                "--allow-empty",
                GUIDE,
            )
        for block in installation_blocks(installation):
            if build:
                block.text = re.sub(r"(?m)^\./quickstart\.sh.*", "", block.text)
            Reader(shell, slurm=False).follow(block)
        if installation == "prefix":
            shell.run(
                "mv ~/opt/lockstep ~/opt/moved && PATH=${PATH/opt\\/lockstep/opt/moved}", GUIDE
            )
        environment = shell.environment()
    if installation != "source":
        call("mount", "-t", "tmpfs", "tmpfs", CHECKOUT)  # an installed product must not need it
    if installation == "wheel":
        remove_mpi()
    if found := list(filter(SIDE_DOORS.match, environment)):
        raise PageError(f"{GUIDE}: the installation '{installation}' needs {', '.join(found)}")
    return {
        name: value
        for name, value in environment.items()
        if name not in (*cache, "PWD", "OLDPWD", "SHLVL", "_")
    }

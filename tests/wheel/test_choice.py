"""Which MPI library the wheel loads. Debian's Open MPI is the site's default."""

import os
import re
import shutil
from pathlib import Path

import pytest
from conftest import PREFIX, PROGRAM, TINY, launchers

SYSTEM = Path("/usr/lib/x86_64-linux-gnu")
OPEN_MPI, MPICH, FROM_PIP = (
    SYSTEM / "libmpi.so.40",
    SYSTEM / "libmpich.so.12",
    PREFIX / "lib/libmpi.so.40",
)


def choice(output):
    """The file and the reason."""
    file, reason = re.search(r"^  MPI .* \((/\S+), (.*)\)$", output, re.MULTILINE).groups()
    return Path(file).resolve(), reason


def with_path(directory):
    return f"{directory}:{os.environ['PATH']}"


@pytest.fixture
def module(tmp_path):
    """An MPICH in its own prefix, with the usual name of its library."""
    prefix = tmp_path / "module"
    for name, file in ("lib/libmpi.so.12", MPICH), ("bin/mpiexec", launchers("mpich") / "mpiexec"):
        (prefix / name).parent.mkdir(parents=True)
        shutil.copy(file, prefix / name)
    return prefix


@pytest.fixture
def without_system_mpi(run, tmp_path):
    """Runs a command where PATH has only the environment, and ldconfig knows no library."""
    (tmp_path / "empty").touch()
    script = f'mount --bind empty /etc/ld.so.cache && PATH={PREFIX}/bin exec "$@"'
    return lambda *command, **options: run(
        "unshare", "--mount", "sh", "-c", script, "sh", *command, **options
    )


@pytest.mark.parametrize(
    "variables", [{}, {"LD_LIBRARY_PATH": PREFIX / "lib"}, {"PATH": PREFIX / "bin"}]
)
def test_pip_package_does_not_hide_the_site(run, variables):
    assert shutil.which("mpiexec") == str(PREFIX / "bin/mpiexec")
    assert choice(run(PROGRAM, "--version", **variables))[0] in (
        OPEN_MPI.resolve(),
        MPICH.resolve(),
    )


def test_pip_package_serves_without_another_library(without_system_mpi):
    assert choice(without_system_mpi(PROGRAM, "--version")) == (
        FROM_PIP,
        "from pip, because no other MPI library was found",
    )


def test_default_launcher_selects_among_system_libraries(run):
    assert choice(run(PROGRAM, "--version"))[0] == OPEN_MPI.resolve()
    assert (
        choice(run(PROGRAM, "--version", PATH=with_path(launchers("mpich"))))[0] == MPICH.resolve()
    )


def test_module_wins_through_either_search_path(run, module):
    library = module / "lib/libmpi.so.12"
    assert choice(run(PROGRAM, "--version", LD_LIBRARY_PATH=module / "lib")) == (
        library,
        "found through LD_LIBRARY_PATH",
    )
    assert choice(run(PROGRAM, "--version", PATH=with_path(module / "bin")))[0] == library


def test_cray_module_is_found_although_its_library_has_another_name(run, tmp_path):
    library, compatible = tmp_path / "lib/libmpi_gnu.so.12", tmp_path / "lib-abi-mpich/libmpi.so.12"
    library.parent.mkdir()
    compatible.parent.mkdir()
    compatible.symlink_to(shutil.copy(MPICH, library))
    output = run(PROGRAM, "--version", CRAY_MPICH_DIR=tmp_path, LD_LIBRARY_PATH=library.parent)
    assert choice(output) == (library, "found through CRAY_MPICH_DIR")


@pytest.mark.parametrize(
    ("mpi", "library"), [("openmpi", OPEN_MPI), ("mpich", MPICH), ("pip", FROM_PIP)]
)
def test_launcher_wins_over_a_module(run, module, mpi, library):
    rank = ["sh", "-c", f"LD_LIBRARY_PATH={module}/lib {PROGRAM} --version; true"]
    assert choice(run(launchers(mpi) / "mpiexec", "-n", 1, *rank)) == (
        library.resolve(),
        "belongs to the launcher",
    )


@pytest.mark.parametrize(
    ("mpi", "library"), [("openmpi", OPEN_MPI), ("mpich", MPICH), ("pip", FROM_PIP)]
)
def test_launcher_is_matched_when_a_container_hides_its_process(run, mpi, library):
    rank = ["unshare", "--pid", "--fork", "--mount-proc", PROGRAM, "--version"]
    assert choice(run(launchers(mpi) / "mpiexec", "-n", 1, *rank))[0] == library.resolve()


def test_process_manager_of_srun_selects_the_family(run):
    assert choice(run(PROGRAM, "--version", PMI_RANK=0))[0] == MPICH.resolve()
    assert (
        choice(run(PROGRAM, "--version", PMIX_RANK=0, PATH=with_path(launchers("mpich"))))[0]
        == OPEN_MPI.resolve()
    )


def test_python_takes_a_library_that_is_loaded(run):
    code = (
        f"import ctypes, lockstep; ctypes.CDLL('{MPICH}'); lockstep.init(); "
        "print(open('/proc/self/maps').read())"
    )
    maps = run("python3", "-c", code)
    assert "/mpich/liblockstep.so.1" in maps and "libmpi.so.40" not in maps


def test_doctor_prints_the_choice(run):
    assert f"{FROM_PIP}, set by LOCKSTEP_LIBMPI" in run(
        PROGRAM, "doctor", LOCKSTEP_LIBMPI=FROM_PIP, status=None
    )


@pytest.mark.parametrize(
    ("file", "message"), [("/no/libmpi.so", "cannot load"), ("libm.so.6", "not an MPI library")]
)
def test_wrong_library_is_a_config_error(run, file, message):
    output = run(PROGRAM, "--version", LOCKSTEP_LIBMPI=file, status=2)
    assert message in output and "hint: set LOCKSTEP_LIBMPI" in output
    output = run(
        "python3", "-c", "import lockstep; lockstep.init()", LOCKSTEP_LIBMPI=file, status=1
    )
    assert "LockstepError" in output and message in output


def test_launcher_without_a_library_is_a_config_error(without_system_mpi):
    assert "belongs to MPICH, but no library" in without_system_mpi(
        PROGRAM, "--version", MPI_LOCALNRANKS=2, status=2
    )


@pytest.mark.parametrize(
    ("mpi", "library"), [("mpich", OPEN_MPI), ("mpich", FROM_PIP), ("openmpi", MPICH)]
)
def test_mismatch_never_trains_independent_copies(run, tmp_path, mpi, library):
    output = run(
        launchers(mpi) / "mpiexec",
        "-n",
        2,
        PROGRAM,
        "train",
        *TINY,
        LOCKSTEP_LIBMPI=library,
        status=4,
    )
    assert "independent copy" in output and not (tmp_path / "run/metrics.jsonl").exists()

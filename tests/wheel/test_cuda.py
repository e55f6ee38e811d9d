"""The CUDA wheel: its kernels, when it loads NVIDIA's libraries, and training on the simulated GPU.

The simulated GPU skips the wheel's kernels, so these tests show the host's side and no values.
"""

import importlib.metadata
import json
import os
import re
import struct
from pathlib import Path

import pytest
from conftest import PREFIX, PROGRAM, TINY, WHEEL

HERE = Path(__file__).parent
SIMULATED = ("env", "SIMULATED_GPU_VALUES=0", HERE.parent / "simulated_gpu/run")
PYTORCH_PACKAGES = Path(importlib.metadata.distribution("nvidia-nccl-cu13").locate_file("nvidia"))
SUBMIT = ("slurm", "quickstart", "--gpus-per-node", 4)
DEVICE_ERROR = 5
PTX, CUBIN = 1, 2  # the kinds of entries in a fat binary
REPORT_CORE = """
import re, lockstep
lockstep.init()
print("loaded:", *set(re.findall(r"liblockstep_core\\w*", open("/proc/self/maps").read())))
"""


def fat_binaries(section):
    """Yields the set of (kind, architecture) for each source file in the section .nv_fatbin."""
    start = 0
    while start < len(section):
        magic, _, header, size = struct.unpack_from("<IHHQ", section, start)
        assert magic == 0xBA55ED50
        entries, position, start = set(), start + header, start + header + size
        while position < start:
            kind, header, size, architecture = struct.unpack_from("<H2xIQ12xI", section, position)
            entries.add((kind, architecture))
            position += header + size
        yield entries


@pytest.fixture
def query_library(run, tmp_path):
    """Builds a library whose only function reports a version, and returns its directory."""

    def build(file, definition):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "query.c").write_text(definition)
        run("cc", "-shared", "-fPIC", "-o", file, "query.c")
        return (tmp_path / file).parent

    return build


@pytest.fixture
def driver(query_library):
    return lambda version: query_library(
        "driver/libcuda.so.1", f"int cuDriverGetVersion(int* v) {{ *v = {version}; return 0; }}"
    )


@pytest.fixture
def packages(tmp_path):
    """The empty directory of NVIDIA's packages in the environment that `isolated` has on PATH."""
    directory = tmp_path / "other/lib/python3.12/site-packages/nvidia"
    directory.mkdir(parents=True)
    return directory


@pytest.fixture
def isolated(run, tmp_path, packages):
    """Runs Lockstep where neither PATH nor ldconfig leads to this machine's NVIDIA libraries."""
    (tmp_path / "empty").touch()
    path = f"{PREFIX}/bin:{tmp_path}/other/bin"
    script = f'mount --bind empty /etc/ld.so.cache && PATH={path} exec "$@"'
    return lambda *arguments, **options: run(
        "unshare", "--mount", "sh", "-c", script, "sh", PROGRAM, *arguments, **options
    )


def test_every_kernel_has_cubins_from_7_5_to_12_and_the_newest_ptx(run, tmp_path):
    core = PREFIX / "lib/lockstep/liblockstep_core_cuda.so"
    run("objcopy", "--output-target=binary", "--only-section=.nv_fatbin", core, "section")
    found = list(fat_binaries((tmp_path / "section").read_bytes()))
    expected = {(CUBIN, each) for each in (75, 80, 90, 100, 120)} | {(PTX, 120)}
    assert len(found) > 30 and all(entries == expected for entries in found)


@pytest.mark.parametrize(
    "model, compressor",
    [([HERE / "net.py", "--run-dir", "run"], "int8"), (TINY, "none")],
    ids=["model_file", "mlp"],
)
def test_four_ranks_train_with_ring_over_nccl(run, tmp_path, model, compressor):
    settings = "allreduce.name=ring", f"compress.name={compressor}"
    options = [f"--set={each}" for each in settings]
    if compressor != "none":
        options.append("--set=compress.min_elements=1")
    log = run(*SIMULATED, PROGRAM, "train", *model, "-n", 4, "--steps", 3, *options)
    print(log)
    summary = json.loads((tmp_path / "run/summary.json").read_text())
    assert (summary["ranks"], summary["steps"]) == (4, 3)
    pattern = rf"on cuda\n.* by NCCL [\d.]+; all-reduce algorithm: ring, compression: {compressor},"
    assert re.search(pattern, log, re.DOTALL), log


def test_without_a_driver_no_nvidia_library_is_loaded(run):
    log = run(PROGRAM, "train", *TINY, "--steps", 3, LD_DEBUG="files")
    initialised = re.findall(r"calling init: \S*/(lib\w+)", log)
    assert "liblockstep_core" in initialised and "warning" not in log
    assert not [name for name in initialised if re.match("lib(cu(da|blas|dnn)|nccl)|.*_cuda", name)]


@pytest.mark.parametrize("config", ["quickstart", HERE / "net.py"], ids=["built_in", "model_file"])
def test_login_node_without_a_driver_accepts_a_gpu_job(run, config):
    output = run(PROGRAM, "slurm", config, "--gpus-per-node", 4, "--set", "transport.name=nccl")
    assert "--gpus-per-node=4" in output and "needs GPUs" not in output


def test_old_driver_is_an_error_only_if_a_gpu_is_required(run, driver):
    problem = "the NVIDIA driver supports CUDA 12.4, and this wheel needs CUDA 13"
    train = PROGRAM, "train", *TINY, "--steps", 3
    old = {"LD_LIBRARY_PATH": driver(12040)}
    log = run(*train, "--set", "device=cuda", status=DEVICE_ERROR, **old)
    print(log)
    assert problem in log and "update the driver to 580" in log
    log = run(*train, PATH=f"{HERE.parent}/support/mock_gpu:{os.environ['PATH']}", **old)
    assert "running on CPUs" in log and problem in log


@pytest.mark.parametrize(
    "file, definition, problem",
    [
        (
            "nccl/lib/libnccl.so.2",
            "int ncclGetVersion(int* v) { *v = 21801; return 0; }",
            "NCCL 2.18 is installed, and this wheel needs 2.27 or later",
        ),
        (
            "cudnn/lib/libcudnn.so.9",
            "long cudnnGetVersion(void) { return 91002; }",
            "cuDNN 9.10 is installed, and this wheel needs 9.19 or later",
        ),
    ],
    ids=["nccl", "cudnn"],
)
def test_old_library_is_reported_with_its_remedy(
    isolated, driver, packages, query_library, file, definition, problem
):
    query_library(packages / file, definition)
    for name in "cu13", "nccl", "cudnn":
        if not (packages / name).exists():
            (packages / name).symlink_to(PYTORCH_PACKAGES / name)
    train = "train", *TINY, "--set", "device=cuda"
    log = isolated(*train, status=DEVICE_ERROR, LD_LIBRARY_PATH=driver(13000))
    print(log)
    assert problem in log and "pip install" in log


def test_hint_for_missing_packages_lists_those_of_the_extra(isolated, driver):
    (wheel,) = importlib.metadata.distributions(name="lockstep")
    extra = [each.partition(";")[0] for each in wheel.requires if each.endswith('"cuda"')]
    command = "pip install " + " ".join(f"'{each}'" for each in extra)
    assert len(extra) == 5 and wheel.version in WHEEL.name
    assert command in isolated(*SUBMIT, "--submit", status=DEVICE_ERROR)
    isolated("train", *TINY, "--steps", 3, LD_LIBRARY_PATH=driver(13000))


def test_version_reports_the_packages_without_a_driver(run, isolated):
    assert "no NVIDIA driver (NVIDIA's libraries are installed)" in run(PROGRAM, "--version")
    output = isolated("--version")
    assert "(CUDA wheel)" in output
    assert "no NVIDIA driver, and the CUDA 13 runtime cannot be loaded" in output
    assert "pip install" in output and re.search(r"NCCL +not loaded", output)


def test_hint_does_not_overwrite_the_packages_of_a_pytorch_for_cuda_12(isolated, driver, packages):
    (packages / "cuda_runtime/lib").mkdir(parents=True)
    (packages / "cuda_runtime/lib/libcudart.so.12").touch()
    output = isolated("--version", LD_LIBRARY_PATH=driver(13000))
    assert "LOCKSTEP_CUDA=12" in output and "pip install" not in output


@pytest.mark.parametrize(
    "launcher, first_line, core",
    [
        (["python3"], "", "liblockstep_core_cuda"),  # init() imports PyTorch
        # This query loads the library at once. A later import of PyTorch could bring CUDA 12.
        (["python3"], "import lockstep; lockstep.cuda_built()", "liblockstep_core"),
        ([PROGRAM, "run"], "", "liblockstep_core"),
        (["env", "LOCKSTEP_CUDA=on", PROGRAM, "run"], "", "liblockstep_core_cuda"),
        (["env", "LOCKSTEP_CUDA=True", PROGRAM, "run"], "", "liblockstep_core_cuda"),
        (["env", "LOCKSTEP_CUDA=OFF", PROGRAM, "run"], "", "liblockstep_core"),
    ],
    ids=["own_loop", "before_pytorch", "script", "script_on", "script_true", "script_off"],
)
def test_python_loads_cuda_only_after_pytorch_and_not_for_scripts(
    run, tmp_path, launcher, first_line, core
):
    (tmp_path / "report.py").write_text(first_line + REPORT_CORE)
    assert f"loaded: {core}\n" in run(*SIMULATED, *launcher, "report.py")


def test_unknown_request_for_cuda_is_an_error(run, tmp_path):
    (tmp_path / "empty.py").touch()
    output = run(PROGRAM, "run", "empty.py", status=2, LOCKSTEP_CUDA="gpu")
    assert "LOCKSTEP_CUDA is 'gpu'" in output and "on or off" in output


def test_rank_without_cuda_ends_a_job_whose_other_rank_has_a_gpu(run):
    train = PROGRAM, "train", *TINY, "--steps", 3
    ranks = "-n", 1, *SIMULATED, *train, ":", "-n", 1, *train
    log = run("mpirun.openmpi", *ranks, status=DEVICE_ERROR)
    assert re.search(r"rank 0 on \S+ uses GPU-\w+, but rank 1 on \S+ uses cpu", log), log

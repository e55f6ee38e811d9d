"""`lockstep run` on mocks of a GPU cluster: its MPI library, its two sockets, and its Slurm
variables."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import PROGRAM, launch

SHOW_CPUS = (
    '#!/bin/sh\necho "rank ${OMPI_COMM_WORLD_LOCAL_RANK:-${MPI_LOCALRANKID:-0}}: $(taskset -pc $$ '
    '| cut -d" " -f6)"\n'
)
CHOOSES_GPUS = """
import ctypes, os
os.environ["CUDA_VISIBLE_DEVICES"] = "2,3"
started = ctypes.CDLL("libcuda.so.1").cuDeviceGetCount(ctypes.byref(ctypes.c_int())) == 0
print("driver started:", started, os.environ.get("UCX_MODULES"))
"""


def write_files(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text + "\n")
        (root / name).chmod(0o755)


def with_mounts(directory, *targets):
    """Returns a prefix that makes a command see `directory`/TARGET in place of each /TARGET."""
    if subprocess.run(
        ["unshare", "--map-root-user", "--mount", "true"], capture_output=True
    ).returncode:
        pytest.skip("this user may not create a mount namespace")
    mounts = "".join(f"mount --bind {directory}/{each} /{each} && " for each in targets)
    return ["unshare", "--map-root-user", "--mount", "sh", "-c", mounts + 'exec "$@"', "sh"]


def compile_library(path, source):
    subprocess.run(
        ["cc", "-shared", "-fPIC", f"-Wl,-soname,{path.name}", "-xc", source, "-ldl", "-o", path],
        check=True,
    )
    return str(path)


@pytest.fixture
def site_mpi(tmp_path):
    return compile_library(tmp_path / "libcuda.so.1", Path(__file__).parent / "mocks/site_mpi.c")


@pytest.mark.parametrize("modules", [None, "all"])
def test_mpi_does_not_start_cuda_before_the_script_or_the_script_is_told(
    scripts, site_mpi, modules
):
    scripts.python = sys.executable
    scripts.write(CHOOSES_GPUS)
    log = scripts.run(env={"LD_PRELOAD": site_mpi, **({"UCX_MODULES": modules} if modules else {})})
    assert f"driver started: {modules is not None} {modules}\n" in log
    assert ("sets CUDA_VISIBLE_DEVICES=2,3, but that has no effect" in log) == (modules is not None)


@pytest.mark.parametrize("ranks", [1, 2])
def test_hangup_under_nohup_does_not_stop_a_run_with_ucx(tmp_path, site_mpi, ranks):
    model = """
import os, signal, torch
def model():
    return torch.nn.Linear(2, 1)
def dataset(split):
    return torch.utils.data.TensorDataset(torch.ones(64, 2))
def loss(model, batch):
    os.killpg(int(open("pid").read()), signal.SIGHUP)
    return model(batch[0]).square().mean()
"""
    (tmp_path / "net.py").write_text(model)
    start = f'echo $$ >pid && LD_PRELOAD={site_mpi} exec "$@"'
    train = [PROGRAM, "train", "net.py", "-n", ranks, "--steps", 20, "--set", "device=cpu"]
    command = ["setsid", "--wait", "nohup", "sh", "-c", start, "sh", *train]
    assert "done after 20 steps" in launch(command, tmp_path)


@pytest.mark.parametrize("has_gtl", [False, True])
def test_gpu_support_of_cray_mpich_stays_on_only_with_its_library(
    lockstep, tmp_path, site_mpi, has_gtl
):
    gtl = compile_library(tmp_path / "libmpi_gtl_cuda.so.0", os.devnull) if has_gtl else ""
    variables = {"LD_PRELOAD": f"{site_mpi} {gtl}", "MPICH_GPU_SUPPORT_ENABLED": "1"}
    assert (
        "GPU support is on" in lockstep("bench", "allreduce", "-b", "4", "-e", "4", env=variables)
    ) == has_gtl


@pytest.mark.parametrize(
    "gpus, threads", [({}, 3), ({"SLURM_GPUS_ON_NODE": "1"}, 3), ({"SLURM_GPUS_ON_NODE": "4"}, 1)]
)
def test_cpus_of_a_gpu_rank_are_left_to_its_workers(scripts, gpus, threads):
    scripts.write("import os; print('threads:', os.environ['OMP_NUM_THREADS'])")
    command = [
        "env",
        "-u",
        "OMP_NUM_THREADS",
        PROGRAM,
        "run",
        "--python",
        scripts.python,
        "train.py",
    ]
    assert f"threads: {threads}\n" in launch(
        command, scripts.path, env={"SLURM_CPUS_PER_TASK": "3", **gpus}
    )


@pytest.fixture
def two_sockets(tmp_path):
    """Simulates two sockets with one CPU each, and GPU 0 on the second. Returns the CPUs, and a
    function that reports the CPUs of the ranks."""
    cpus = sorted(os.sched_getaffinity(0))[:2]
    if len(cpus) < 2:
        pytest.skip("this machine has one CPU")
    packages = [f"sys/devices/system/cpu/cpu{each}/topology/physical_package_id" for each in cpus]
    files = {"show.sh": SHOW_CPUS, "train.py": "", "sys/devices/system/node/online": "0-1"}
    files["nvidia-smi"] = (
        "#!/bin/sh\necho '00000000:CA:00.0, GPU-a1, NVIDIA H100\n00000000:DB:00.0, GPU-b2, NVIDIA "
        "H100'"
    )
    for node, gpu in enumerate(["0000:db:00.0", "0000:ca:00.0"]):
        files[f"sys/devices/system/node/node{node}/cpulist"] = str(cpus[node])
        files[f"sys/bus/pci/devices/{gpu}/numa_node"] = files[packages[node]] = str(node)
    write_files(tmp_path, files)
    inside = [
        *with_mounts(tmp_path, "sys/devices/system/node", "sys/bus/pci", *packages),
        "taskset",
        "-c",
    ]

    def run(*options, **variables):
        # CTest sets CUDA_VISIBLE_DEVICES, so it is removed unless the test gives a value.
        visible = (
            [] if "CUDA_VISIBLE_DEVICES" in variables else ["env", "-u", "CUDA_VISIBLE_DEVICES"]
        )
        command = [
            *inside,
            "{},{}".format(*cpus),
            *visible,
            PROGRAM,
            "run",
            "--python",
            "./show.sh",
            *options,
            "train.py",
        ]
        log = launch(
            command, tmp_path, env={"PATH": f"{tmp_path}:{os.environ['PATH']}", **variables}
        )
        return [
            line.partition(": ")[2]
            for line in sorted(log.splitlines())
            if line.startswith(("rank", "lockstep"))
        ]

    return [str(each) for each in cpus], run


def test_ranks_are_bound_near_their_gpus(two_sockets):
    (first, second), run = two_sockets
    both = f"{first},{second}"
    assert run("-n", "2") == [second, first]
    assert run("-n", "2", CUDA_VISIBLE_DEVICES="1,GPU-a") == [first, second]
    assert run("-n", "2", LOCKSTEP_NUMA_BINDING="off") == [both, both]
    assert run("-n", "3") == [both] * 3
    assert run("--nproc-per-node=3", "--numa_binding=node") == [second, first, second]
    assert run("--numa-binding", "socket") == [second]
    warning, cpus = run("--numa-binding=node", CUDA_VISIBLE_DEVICES="")
    assert "the NUMA binding 'node' has no effect" in warning and cpus == both


@pytest.mark.parametrize(
    "gpus, error, remedy",
    [
        (1, "CUDA error: invalid device ordinal", "let each rank see all GPUs"),
        (1, "Attempting to deserialize object on CUDA device 1", "let each rank see all GPUs"),
        (2, "CUDA error: invalid device ordinal", "choose the GPU by LOCAL_RANK"),
        (2, "CUDA error: operation not permitted", None),
        (1, "a bad batch", None),
    ],
)
def test_a_rank_that_lacks_its_gpu_gets_a_hint(scripts, gpus, error, remedy):
    scripts.write(
        f"import os, torch; torch.cuda.device_count = lambda: {gpus}",
        f"if os.environ['LOCAL_RANK'] == '1': raise RuntimeError({error!r})",
    )
    scripts.run(ranks=2, status=2)
    hint = scripts.read("outcome.json").get("hint", "")
    if remedy is None:
        assert not hint
    else:
        assert f"sees {gpus} GPU(s)" in hint and "has 2 rank(s)" in hint and remedy in hint


def test_unknown_binding_is_rejected(scripts):
    scripts.write("")
    assert "'near' is not a NUMA binding mode" in scripts.run("--numa-binding=near", status=2)

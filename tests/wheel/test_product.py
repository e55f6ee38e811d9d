"""Training, rescue and the C API with each MPI library, and the data formats of the bundled
libraries."""

import json
import re
import shutil

import h5py
import numpy as np
import pytest
from conftest import PREFIX, PROGRAM, TINY, launchers
from PIL import Image

LIBRARIES = {"openmpi": "Open MPI 4", "pip": "Open MPI 5", "mpich": "MPICH"}
RECOVERY = {
    "openmpi": ["--enable-recovery"],
    "pip": ["--runtime-options", "recoverable,error-nonzero-status=false"],
    "mpich": ["-disable-auto-cleanup"],
}
KILL_RANK_1 = """
"$@" & rank=$!
if [ "${OMPI_COMM_WORLD_RANK:-$PMI_RANK}" = 1 ]; then
  until grep -qs '"step":20,' run/metrics.jsonl || ! kill -0 $rank; do sleep 0.1; done
  kill -KILL $rank
fi
wait $rank
"""


@pytest.mark.parametrize("mpi", LIBRARIES)
def test_survivor_saves_and_the_run_resumes(run, tmp_path, mpi):
    """Over TCP, where Open MPI 5 calls the handler that the loader must override."""
    mpirun = [launchers(mpi) / "mpirun", "--bind-to", "none"]
    train = [PROGRAM, "train", *TINY, "--set", "run.log_every=1"]
    rank = ["sh", "-c", KILL_RANK_1, "sh", *train, "--set", "train.epochs=100000"]
    log = run(
        *mpirun,
        "-n",
        2,
        *RECOVERY[mpi],
        *rank,
        status=None,
        OMPI_MCA_pml="ob1",
        OMPI_MCA_btl="self,tcp",
    )
    saved = re.search(r"run/checkpoints/step-(\d+) contains all", log)
    assert saved and int(saved[1]) >= 20 and LIBRARIES[mpi] in log, log

    log = run(*mpirun, "-n", 2, *train, "--resume", "--set", "train.epochs=100000", "--steps", 3)
    assert json.loads((tmp_path / "run/summary.json").read_text())["ranks"] == 2
    assert f"steps    {saved[1]} to" in log and not re.search("OSC UCX|pip package", log), log


def test_jobs_end_with_mpich_over_tcp(run, tmp_path):
    """MPI_Finalize() of MPICH 4.0 hangs in some launches if the ranks call it at once."""
    mpirun = [launchers("mpich") / "mpirun", "-n", 4]
    train = [PROGRAM, "train", *TINY, "--steps", 2, "--set", "run.deadline_s=30"]
    for _ in range(15):
        run(*mpirun, *train, UCX_TLS="tcp,self")
        shutil.rmtree(tmp_path / "run")


@pytest.mark.parametrize("mpi", ["openmpi", "mpich"])
def test_cpp_example_links_with_the_library_of_its_abi(run, mpi):
    options = [
        f"-DLockstep_DIR={PREFIX}/lib/cmake/Lockstep",
        f"-DMPI_CXX_COMPILER=/usr/bin/mpicxx.{mpi}",
    ]
    run(
        "cmake",
        "-S",
        PREFIX / "share/lockstep/examples/cpp",
        "-B",
        "build",
        *options,
        PATH="/usr/bin:/bin",
    )
    run("cmake", "--build", "build")
    assert "y = 3.00 x -1.00" in run(launchers(mpi) / "mpirun", "-n", 2, "build/fit_line")


@pytest.mark.parametrize("suffix", ["bmp", "jpg", "png", "tiff", "webp"])
def test_images_are_imported(run, tmp_path, suffix):
    for label, colour in enumerate([(200, 40, 40), (40, 40, 200)]):
        (tmp_path / f"images/train/{label}").mkdir(parents=True)
        options = {"compression": "tiff_adobe_deflate"} if suffix == "tiff" else {}
        Image.new("RGB", (8, 8), colour).save(
            tmp_path / f"images/train/{label}/a.{suffix}", **options
        )
    run(PROGRAM, "data", "import", "images", "--input", "images", "--output", "out.h5", "--size", 8)
    with h5py.File(tmp_path / "out.h5") as file:
        pixels = file["train/image"][:]
    assert np.allclose(sorted(pixels.reshape(2, -1).mean(axis=1)), [280 / 3, 280 / 3], atol=3)
    assert abs(int(pixels.max()) - 200) <= 4


def test_compressed_numpy_archive_is_imported(run, tmp_path):
    inputs = np.arange(24, dtype=np.float32).reshape(8, 3)
    np.savez_compressed(tmp_path / "set.npz", x_train=inputs, y_train=np.arange(8) % 2)
    run(PROGRAM, "data", "import", "numpy", "--input", "set.npz", "--output", "out.h5")
    with h5py.File(tmp_path / "out.h5") as file:
        assert sorted(file["train/x"][:].tolist()) == inputs.tolist()


@pytest.mark.parametrize("compression", ["gzip", "lzf", "szip"])
def test_compressed_hdf5_in_the_newest_format_trains(run, tmp_path, compression):
    labels = np.arange(256) % 2
    with h5py.File(tmp_path / "data.h5", "w", libver="latest") as file:
        images = np.broadcast_to(labels[:, None, None, None] * 200, (256, 8, 8, 3)).astype(np.uint8)
        for split in "train", "test":
            file.create_dataset(f"{split}/images", data=images, compression=compression)
            file[f"{split}/labels"] = labels
    run(PROGRAM, "train", *TINY, "--set", "data.files=data.h5", "--set", "rate.peak=0.05")
    assert json.loads((tmp_path / "run/summary.json").read_text())["eval"]["accuracy"] == 1

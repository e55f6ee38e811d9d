"""Pickles that name the modules of earlier releases. Each release wrote its file with
old_pickles/write.py."""

import pickle
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from conftest import PROGRAM, launch

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
import lockstep  # noqa: E402

pytestmark = pytest.mark.basic
FILES = Path(__file__).with_name("old_pickles")


class Unpickler(pickle.Unpickler):
    """The files name every public function, including one that has been removed since."""

    def find_class(self, module, name):
        return None if name == "compress_replicas" else super().find_class(module, name)


def load(release):
    with open(FILES / f"{release}.pickle", "rb") as file:
        stored = Unpickler(file).load()
    stored["public"].pop("compress_replicas", None)
    return stored


@pytest.mark.parametrize("release", ["c98c6eed", "92be6e0c"])
def test_public_names_and_tasks_load(release):
    stored = load(release)
    stored["public"].pop("global_process_set", None)  # an instance, so it is copied
    for name, value in stored["public"].items():
        assert value is getattr(lockstep, name), name
    assert isinstance(stored["error"], lockstep.LockstepError) and stored["error"].hint == "hint"
    assert stored["compression"] == lockstep.Compression.fp16
    assert (stored["task"].args.net.width, stored["task"].seed, stored["task"].epoch) == (8, 7, 0)


def test_layers_and_process_sets_load():
    stored = load("92be6e0c")
    assert type(stored["layer"]) is lockstep.SyncBatchNorm and stored["layer"](
        torch.ones(2, 3)
    ).shape == (2, 3)
    assert stored["process_set"].ranks == [0, 2]
    assert stored["public"]["global_process_set"].process_set_id == 0
    assert stored["compression"].compress(torch.ones(1))[0].dtype == torch.float16


@pytest.mark.skipif(
    torch.__version__ < "2.7", reason="this PyTorch cannot allow a class under another name"
)
def test_weights_only_loads_a_layer_that_is_allowed_under_its_old_name(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(lockstep.SyncBatchNorm, "__module__", "lockstep._batch_norm")
        torch.save(lockstep.SyncBatchNorm(3), tmp_path / "layer.pt")
    with torch.serialization.safe_globals(
        [(lockstep.SyncBatchNorm, "lockstep._batch_norm.SyncBatchNorm")]
    ):
        assert torch.load(tmp_path / "layer.pt", weights_only=True).num_features == 3


def test_the_reader_need_not_import_lockstep(tmp_path):
    code = (
        "import pickle; "
        "print(pickle.loads(b'clockstep._horovod.process_sets\\nProcessSet\\n.')([1]).ranks)"
    )
    assert launch([sys.executable, "-c", code], tmp_path).strip() == "[1]"


def test_the_package_has_the_version_of_the_program():
    printed = subprocess.check_output([PROGRAM, "--version"], text=True)
    assert printed.split()[1] == lockstep.__version__

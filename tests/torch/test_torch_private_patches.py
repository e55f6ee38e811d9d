"""The attributes that `lockstep run` replaces exist in the installed PyTorch and frameworks."""

import importlib

import pytest
import torch

pytestmark = pytest.mark.basic

RECENT = torch.__version__ >= "2.16"  # earlier versions may lack the names of optional features


def test_every_declared_patch_names_an_attribute():
    import multiprocessing.spawn  # noqa: F401  (PyTorch 2.1 does not import it)

    import torch._dynamo
    import torch.distributed.checkpoint  # noqa: F401
    import torch.distributed.fsdp  # noqa: F401
    from lockstep._run import patches

    optional = ("safetensors", "TorchPatcher", "accelerate") + (
        () if RECENT else ("GradScaler", "async_save", "fsdp")
    )
    # A framework's methods are checked where it is installed, in a release that has their module.
    loops = patches.ITERATION_START, patches.ITERATION_END, patches.SAVE_BEFORE_UPDATE
    for name in *patches.ENGINE_STEPS, *loops:
        try:
            importlib.import_module(name.rsplit(".", 2)[0])
        except ModuleNotFoundError:
            optional += (name,)
    assert all(
        patches.attribute(name)
        for name in patches.DECLARED
        if not any(each in name for each in optional)
    )

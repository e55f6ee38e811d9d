"""Builds the user's module, rejects what cannot be trained, and applies activation
checkpointing."""

from __future__ import annotations

import functools
import itertools
import os
from collections.abc import Iterator
from typing import Any

import torch
from torch import nn
from torch.utils.checkpoint import checkpoint

from .._base.library import DEVICE, LockstepError
from .._base.torch_private import COMPILED_PREFIX, own_parameters
from .recipe import lightning
from .recipe.script import Script

TRAINABLE_DTYPES = (torch.float32, torch.bfloat16, torch.float16, torch.complex64)
OWN_LOOP = "your own loop (docs/guides/own-loop.md)"


def plain_name(name: str) -> str:
    """Returns a parameter's name without the prefixes that torch.compile adds."""
    return name.replace(COMPILED_PREFIX, "")


def stored_name(name: str) -> str:
    """Returns the name in a checkpoint. It escapes slashes, which would start an HDF5 group."""
    return plain_name(name).replace("/", "%2F")


def select_device(gpu: int, threads: int, reproducible: bool) -> torch.device:
    torch.set_num_threads(threads)
    if gpu < 0:
        return torch.device("cpu")
    if not torch.cuda.is_available():
        hint = "install a CUDA build of PyTorch that the driver supports, or set device=cpu"
        raise LockstepError(
            f"the device is a GPU, but PyTorch {torch.__version__} cannot use CUDA", hint, DEVICE
        )
    if reproducible:
        os.environ.setdefault("CUBLAS_WORKSPACE_CONFIG", ":4096:8")
        torch.use_deterministic_algorithms(True)
    if (
        torch.cuda.is_initialized()
        and torch.cuda.current_device() != gpu
        and torch.cuda.memory_allocated() > 0
    ):
        message = (
            f"the file put tensors on GPU {torch.cuda.current_device()}, but this rank uses GPU "
            f"{gpu}"
        )
        raise LockstepError(
            message, "keep globals and datasets on the CPU, or make them buffers of the model"
        )
    torch.cuda.set_device(gpu)
    torch.cuda.init()
    return torch.device("cuda", gpu)


def build(script: Script) -> nn.Module:
    """Calls the model file's model(), adopts the methods of a LightningModule, and checks the
    tensors."""
    model, script.prebuilt = script.prebuilt, None
    model = script.call_with_task("model") if model is None else model
    if not isinstance(model, nn.Module):
        hint = (
            "return one module, which may be an nn.ModuleDict; optimizer(model, task) returns the "
            "optimizer"
        )
        raise LockstepError(
            f"model() returned {type(model).__name__} instead of a torch.nn.Module", hint
        )
    lightning.adopt(script, model)
    reject_unusable_tensors(model)
    for buffer in filter(is_dense, model.buffers()):
        if 0 in buffer.stride():  # the result of expand() cannot be written to
            buffer.data = buffer.contiguous()
    return model


def frozen_in_evaluation(module: nn.Module, prefix: str = "") -> Iterator[tuple[str, nn.Module]]:
    """Yields the frozen submodules that are in evaluation mode, such as a teacher, with their
    paths.

    A trainable submodule does not count, because from_pretrained() leaves it in that mode too.
    """
    for name, child in module.named_children():
        if child.training:
            yield from frozen_in_evaluation(child, f"{prefix}{name}.")
        elif not any(each.requires_grad for each in child.parameters()) and child.state_dict():
            yield prefix + name, child


def is_dense(tensor: torch.Tensor) -> bool:
    return (
        type(tensor) in (torch.Tensor, nn.Parameter)
        and tensor.layout == torch.strided
        and tensor.numel() > 0
    )


def reject_unusable_tensors(model: nn.Module) -> None:
    owners: dict[int, tuple[str, torch.Tensor]] = {}
    for name, tensor in itertools.chain(model.named_parameters(), model.named_buffers()):
        if tensor.is_meta:
            raise LockstepError(
                f"'{name}' is on the meta device", "load the whole model, without offloading"
            )
        if is_dense(tensor):
            other_name, other = owners.setdefault(tensor.data_ptr(), (name, tensor))
            # Training would separate two tensors that share memory, and loading would overwrite one
            # with the other.
            if other is not tensor and (other.requires_grad or tensor.requires_grad):
                hint = (
                    "to tie them, use one Parameter in both places; to separate them, clone() one"
                )
                raise LockstepError(
                    f"'{other_name}' and '{name}' are different tensors that share memory", hint
                )


def reject_unsupported(model: nn.Module) -> None:
    for name, module in model.named_modules():
        where = f"'{name}'" if name else "the model"
        if isinstance(module, (nn.DataParallel, nn.parallel.DistributedDataParallel)):
            message = f"{type(module).__name__} ({where}) is not supported"
            raise LockstepError(message, "return the module that it wraps")
        if isinstance(module, (nn.Embedding, nn.EmbeddingBag)) and module.max_norm is not None:
            message = (
                f"max_norm ({where}) is not supported: it modifies different weights on each rank"
            )
            raise LockstepError(message, "normalise the output of the embedding instead")
    for name, parameter in model.named_parameters():
        if parameter.requires_grad and (
            parameter.dtype not in TRAINABLE_DTYPES or parameter.layout != torch.strided
        ):
            kind = parameter.dtype if parameter.layout == torch.strided else parameter.layout
            hint = f"use dense float32, bfloat16, float16 or complex64 parameters, or {OWN_LOOP}"
            raise LockstepError(f"training a {kind} parameter ('{name}') is not supported", hint)


def repeated_blocks(module: nn.Module) -> Iterator[nn.Module]:
    """Yields the outermost composite members of ModuleList and Sequential containers."""
    containers = (nn.ModuleList, nn.Sequential, nn.ModuleDict)
    for child in module.children():
        composite = (
            next(child.children(), None) is not None and next(child.parameters(), None) is not None
        )
        inner = list(repeated_blocks(child))
        is_block = (
            isinstance(module, containers)
            and composite
            and type(child).forward is not nn.Module.forward
        )
        yield from [child] if is_block and not (isinstance(child, containers) and inner) else inner


def recompute_blocks(model: nn.Module) -> None:
    """Applies activation checkpointing to the model's blocks."""
    covered: set[nn.Module] = set()
    for module in model.modules():  # models of transformers must also turn off their cache
        if module not in covered and getattr(module, "supports_gradient_checkpointing", False):
            owner: Any = module
            enable = (
                getattr(owner, "activation_checkpointing_enable", None)
                or owner.gradient_checkpointing_enable
            )
            enable({"use_reentrant": False})
            covered.update(module.modules())
    blocks = [
        each for each in dict.fromkeys(repeated_blocks(model)) if covered.isdisjoint(each.modules())
    ]
    if not blocks and not covered:
        message = (
            "model.recompute is 'blocks', but the model has no ModuleList or Sequential of blocks"
        )
        raise LockstepError(message, "call torch.utils.checkpoint in the model instead")
    for block in blocks:
        block.forward = functools.partial(checkpoint, block.forward, use_reentrant=False)


def hidden_matrices(model: nn.Module, ordered: list[nn.Parameter]) -> set[nn.Parameter]:
    """Returns the weights for Muon: all matrices except embeddings and the first and last layer.
    `ordered` has the parameters in backward order."""
    embeddings = {
        each.weight for each in model.modules() if isinstance(each, (nn.Embedding, nn.EmbeddingBag))
    }
    weights = {
        each for name, each in model.named_parameters() if "weight" in name.rpartition(".")[2]
    }
    matrices = [
        each for each in ordered if each in weights and each.ndim > 1 and not each.is_complex()
    ]
    linear = [
        own_parameters(each).get("weight")
        for each in model.modules()
        if isinstance(each, nn.Linear)
    ]
    has_own_head = embeddings.isdisjoint(linear)
    return set(matrices[1:-1] if has_own_head else matrices[:-1]).difference(embeddings)

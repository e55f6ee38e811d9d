"""The ways to distribute the model. Each computes in bf16 on GPUs, and keeps fp32 weights."""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import bf16_compress_hook

from .model import Transformer


def _adamw(model: Transformer) -> torch.optim.AdamW:
    return torch.optim.AdamW(model.parameters(), model.size.learning_rate, betas=(0.9, 0.95))


class Style:
    """A distributed model with its optimizer. Creating one is collective."""

    module: Any  # returns the loss of a batch
    optimizer: torch.optim.Optimizer
    uses_autocast = True  # otherwise the style itself casts the weights

    def loss(self, batch: Tensor) -> Tensor:
        """Collective."""
        is_enabled = self.uses_autocast and batch.is_cuda
        with torch.autocast(batch.device.type, torch.bfloat16, enabled=is_enabled):
            loss: Tensor = self.module(batch)
        return loss

    def step(self, batch: Tensor) -> None:
        """Collective. Trains on one batch."""
        torch.autograd.backward(self.loss(batch))
        self.average_gradients()
        self.optimizer.step()
        self.optimizer.zero_grad()

    def average_gradients(self) -> None:
        """Collective. Does what the backward pass has left to do."""

    def local_weights(self) -> list[Tensor]:
        """Returns the parameters, or this rank's shards of them."""
        return list(self.module.parameters())


class Ddp(Style):
    def __init__(self, model: Transformer, device: torch.device) -> None:
        self.module = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True)
        self.optimizer = _adamw(model)

    def add_bf16_hook(self) -> None:
        # DDP rejects the hook by its name if PyTorch lacks NCCL, although Gloo supports bf16.
        self.module.register_comm_hook(
            None, lambda state, bucket: bf16_compress_hook(state, bucket)
        )


class OwnAllReduce(Style):
    """The script averages its gradients itself, in one flat buffer after the backward pass."""

    def __init__(self, model: Transformer, device: torch.device) -> None:
        self.module, self.optimizer = model, _adamw(model)

    def average_gradients(self) -> None:
        gradients = [parameter.grad for parameter in self.module.parameters()]
        buffer = torch.cat([gradient.view(-1) for gradient in gradients])
        dist.all_reduce(buffer)
        buffer /= dist.get_world_size()
        averages = torch.split(buffer, [gradient.numel() for gradient in gradients])
        for gradient, average in zip(gradients, averages):
            gradient.view(-1).copy_(average)


class Fsdp2(Style):
    """Each layer is a unit, whose weights and gradients travel in bf16."""

    uses_autocast = False

    def __init__(self, model: Transformer, device: torch.device) -> None:
        # Older releases of PyTorch lack these names, and can still run the other styles.
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard

        mesh = init_device_mesh(device.type, (dist.get_world_size(),))
        policy = MixedPrecisionPolicy(param_dtype=torch.bfloat16)
        for unit in *model.layers, model:
            fully_shard(unit, mesh=mesh, mp_policy=policy)
        self.module, self.optimizer = model, _adamw(model)

    def local_weights(self) -> list[Tensor]:
        self.module.reshard()  # the root stays gathered after a forward pass
        return [parameter.to_local() for parameter in self.module.parameters()]


class Zero3(Style):
    """DeepSpeed's stage 3 in bf16, with PyTorch's optimizer, so that nothing has to be compiled."""

    uses_autocast = False

    def __init__(self, model: Transformer, device: torch.device) -> None:
        os.environ["DS_ACCELERATOR"] = device.type
        deepspeed = importlib.import_module("deepspeed")
        # On CPUs, DeepSpeed would compile collectives in shared memory, which bypass the network.
        vars(importlib.import_module("deepspeed.comm.torch"))["build_shm_op"] = lambda: None
        # With DeepSpeed's default limits, a model of this size would stay gathered as a whole.
        layer_parameters = sum(each.numel() for each in model.layers[0].parameters())
        sharding = {
            "stage": 3,
            "reduce_bucket_size": layer_parameters,
            "stage3_prefetch_bucket_size": layer_parameters,
            "stage3_max_live_parameters": 2 * layer_parameters,
            "stage3_max_reuse_distance": 2 * layer_parameters,
            "stage3_param_persistence_threshold": 4 * model.size.width,  # the largest vector
        }
        config = {
            "train_micro_batch_size_per_gpu": model.size.sequences,
            "bf16": {"enabled": True},
            "zero_optimization": sharding,
        }
        self.module, *_ = deepspeed.initialize(model=model, optimizer=_adamw(model), config=config)

    def step(self, batch: Tensor) -> None:
        self.module.backward(self.loss(batch))
        self.module.step()

    def local_weights(self) -> list[Tensor]:
        return [parameter.ds_tensor for parameter in self.module.parameters()]


STYLES: dict[str, Callable[[Transformer, torch.device], Style]] = {
    "ddp": Ddp,
    "fsdp2": Fsdp2,
    "own": OwnAllReduce,
    "zero3": Zero3,
}

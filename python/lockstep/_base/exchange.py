"""A lockstep_exchange: the fp32 gradient buckets of one optimizer, and their compressor state."""

from __future__ import annotations

import math
import weakref
from collections.abc import Mapping
from ctypes import POINTER, Structure, byref, c_float, c_int32, c_int64, c_void_p
from typing import Any

import torch

from . import abi
from .buckets import Bucket
from .collectives import Channel
from .group import Group
from .library import check, library
from .messages import with_status
from .settings import setting_list


class Info(Structure):
    """The result of lockstep_exchange_describe()."""

    _fields_ = [
        ("gradients", POINTER(c_void_p)),
        ("nonfinite", c_void_p),
        ("overlap", c_int32),
        ("bucket_count", c_int64),
        ("bucket_ends", POINTER(c_int64)),
    ]


def _real_shape(tensor: torch.Tensor) -> list[int]:
    *leading, last = tensor.shape or (1,)
    return [*leading, 2 * last if tensor.is_complex() else last]


def _free_abandoned(group: Group) -> None:
    """Collective. Frees the exchanges whose owner is gone on all ranks.

    The garbage collector cannot do it, because freeing is collective.
    """
    exchanges = list(group.exchanges)
    for exchange, *abandoned in zip(
        exchanges, *group.allgather_object([each.owner() is None for each in exchanges])
    ):
        if all(abandoned):
            exchange.free()


class Exchange:
    """All-reduces buckets in order. Once `owner` is gone on all ranks, the group's next new
    Exchange frees it."""

    def __init__(
        self,
        owner: object,
        parameters: Mapping[str, torch.Tensor],
        settings: Mapping[str, object],
        group: Group,
    ) -> None:
        self.group = group
        _free_abandoned(self.group)
        self.owner = weakref.ref(owner)
        self.names = list(parameters)
        self.handle = c_void_p()
        self.channel = Channel(parameters[self.names[0]].device, self.group)
        specs = [abi.parameter(name, _real_shape(each)) for name, each in parameters.items()]
        layout = (abi.Parameter * len(specs))(*specs), c_int64(len(specs)), self.channel.gpu
        with self.channel.ordered():
            self.group.call("exchange_create", *layout, setting_list(settings), byref(self.handle))
        self.group.exchanges.append(self)
        library().lockstep_exchange_describe.restype = POINTER(Info)
        library().lockstep_exchange_bytes_sent.restype = c_int64
        info = library().lockstep_exchange_describe(self.handle).contents
        device = self.channel.device
        self.overlap = bool(info.overlap)
        self.compresses = bool(info.nonfinite)
        self.nonfinite = (
            abi.tensor_at(info.nonfinite, (), device, torch.int64) if self.compresses else 0
        )
        self.ends: list[int] = info.bucket_ends[: info.bucket_count]  # as indices into `names`
        self.buckets = [
            Bucket(
                {name: parameters[name] for name in self.names[first:end]},
                info.gradients[first:end],
                device,
            )
            for first, end in zip([0, *self.ends], self.ends)
        ]
        self.views = {name: view for bucket in self.buckets for name, view in bucket.views.items()}
        # Error feedback may release values for a parameter without a gradient. They are kept here,
        # times the learning rate, and sent again.
        self.deferred: dict[str, torch.Tensor] = {}

    def call(self, function: str, *arguments: object) -> None:
        with self.channel.ordered():
            check(getattr(library(), "lockstep_exchange_" + function)(self.handle, *arguments))

    def host_detour(self) -> str:
        """Returns the end of a warning if the library cannot use the gradients' device, so that
        they are copied through the host. Otherwise it returns an empty string."""
        if self.buckets[0].zeros.device == self.channel.device:
            return ""
        megabytes = 2 * sum(bucket.flat.nbytes for bucket in self.buckets) / 1e6
        amount = f"{megabytes:,.0f}" if megabytes >= 100 else f"{megabytes:.3g}"
        return (
            f"copies the gradients to the host and back, {amount} MB per rank and step, and sends "
            "them without NCCL"
        )

    def wait_for_readers(self) -> None:
        """Waits for the GPU, because PyTorch's kernels may still read the buckets."""
        if self.channel.stream is not None:
            torch.cuda.synchronize(self.channel.device)

    def free(self) -> None:
        self.wait_for_readers()
        self.call("free")
        self.group.exchanges.remove(self)

    def bytes_sent(self) -> int:
        return int(library().lockstep_exchange_bytes_sent(self.handle))

    def send(self, index: int, packed: torch.Tensor, rate: float) -> None:
        """Starts the all-reduce of a bucket, after those before it. `packed` is from its pack()."""
        bucket = self.buckets[index]
        bucket.flat.copy_(packed)
        if self.deferred and rate > 0:
            for name in self.deferred.keys() & bucket.views.keys():
                bucket.views[name].add_(self.deferred[name], alpha=1 / rate)
        self.call("ready", c_int64(self.ends[index]), c_float(rate))

    def finish(self, gradients: Mapping[str, torch.Tensor], divisor: int, rate: float) -> None:
        """Writes the results into `gradients`. With compression, NaN or Inf on any rank makes them
        all NaN."""
        self.group.calls += 1
        self.call("finish")
        finite: Any = self.nonfinite == 0
        factor: Any = 1 / divisor
        if self.compresses:
            factor = torch.where(
                finite, torch.full_like(finite, factor, dtype=torch.float32), math.nan
            )
        if self.compresses and rate > 0:
            for name in [
                name for name in self.names if name not in gradients or name in self.deferred
            ]:
                released = self.views[name] * (
                    0 if name in gradients else rate / self.group.place.size
                )
                self.deferred[name] = torch.where(finite, released, self.deferred.get(name, 0))
        for bucket in self.buckets:
            bucket.unpack(gradients, factor)

    def average(self, tensors: Mapping[str, torch.Tensor]) -> None:
        """Collective. Replaces the tensors by their means, with a learning rate of 1."""
        for index, bucket in enumerate(self.buckets):
            self.send(index, bucket.pack([tensors[name] for name in bucket.names]), 1.0)
        self.finish(tensors, self.group.place.size, 1.0)

    def _own_state(self) -> dict[str, torch.Tensor]:
        mine = {}

        def visit(_: object, tensor: Any) -> None:
            mine[tensor.contents.name.decode()] = tensor.contents.view().clone()

        self.call("save", abi.OnTensor(with_status(visit)), None)
        return mine

    def running_squares(self) -> dict[str, torch.Tensor]:
        """Returns the state of the normalised format, if any, as that of an exchange with one rank.
        It is the same on all ranks."""
        # Each key begins with "RANK/". The result drops that rank's residuals, and calls it rank 0.
        state = {key.partition("/")[2]: each for key, each in self._own_state().items()}
        if not any(key.startswith("squares/") for key in state):
            return {}
        state["ranks"] = state["exchange_ranks"] = torch.ones_like(state["ranks"])
        kept = "squares/", "filled_from/", "exchange_", "ranks"
        return {f"0/{key}": each for key, each in state.items() if key.startswith(kept)}

    def continue_from(self, squares: Mapping[str, torch.Tensor]) -> None:
        """Takes over the running_squares() of an earlier Exchange."""
        if "0/ranks" in squares:
            self.load_state_dict({"tensors": squares})

    def state_dict(self) -> dict[str, Any]:
        """Collective, between steps. Returns the compressor state of all ranks."""
        tensors = {
            name: tensor
            for each in self.group.allgather_object(self._own_state())
            for name, tensor in each.items()
        }
        deferred = {name: tensor.cpu() for name, tensor in self.deferred.items()}
        return {"order": list(self.names), "tensors": tensors, "deferred": deferred}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        host = {
            name.encode(): tensor.cpu().contiguous() for name, tensor in state["tensors"].items()
        }
        tensors = [
            abi.Tensor(
                name=name,
                dtype=abi.DTYPE_CODES[each.dtype],
                ndim=each.ndim,
                shape=(c_int64 * each.ndim)(*each.shape),
                data=each.data_ptr(),
            )
            for name, each in host.items()
        ]
        self.call("load", (abi.Tensor * len(tensors))(*tensors), c_int64(len(tensors)))
        if self.compresses:
            self.deferred = {
                name: each.to(self.channel.device)
                for name, each in state.get("deferred", {}).items()
            }

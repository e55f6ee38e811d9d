"""Serves the requests of comm/compress/own.cpp, which all-gathers the messages of a user's
compressor for model files and DistributedOptimizer."""

from __future__ import annotations

import base64
import ctypes
import json
import threading
from typing import Any

import torch

from . import abi
from .library import CONFIG, library
from .messages import as_error
from .own_compressor import OwnCompressor


class Served(OwnCompressor):
    """The compressor of one group of the library. The methods on_ACTION() are the requests."""

    def _views(self, address: int) -> list[torch.Tensor]:
        return [
            abi.tensor_at(address + 4 * at, shape, self.device) for _, at, shape in self.tensors
        ]

    def on_encode(self, tensors: list[Any], values: int, gpu: int, seed: int) -> dict[str, int]:
        self.tensors = tensors  # the name, the offset and the shape of each
        self.device = torch.device("cpu") if gpu < 0 else torch.device("cuda", gpu)
        message = self.encode(dict(zip((each[0] for each in tensors), self._views(values))), seed)
        self._synchronize()
        return {"address": message.data_ptr(), "bytes": len(message)}

    def on_decode(self, payloads: int, sizes: list[int], rank: int, mean: int) -> None:
        del sizes[rank]
        messages = list(
            abi.tensor_at(payloads, [sum(sizes)], self.device, torch.uint8).split(sizes)
        )
        messages.insert(rank, self.message)
        self.decode(messages, rank, self._views(mean))
        self._synchronize()

    def on_save(self) -> dict[str, str]:
        return {name: base64.b64encode(each).decode() for name, each in self.states().items()}

    def on_load(self, states: dict[str, str]) -> None:
        self.saved = {name: base64.b64decode(each) for name, each in states.items()}

    def _synchronize(self) -> None:
        if self.device.type == "cuda":
            torch.cuda.current_stream(self.device).synchronize()


_served: dict[int, Served] = {}
_replies: dict[int, Any] = {}  # by thread


def _serve(text: bytes) -> int:
    request = json.loads(text)
    action, key, reply = request.pop("do"), request.pop("id"), None
    try:
        if action == "close":
            _served.pop(key, None)
        else:
            served = _served.setdefault(key, Served(request.pop("class")))
            reply = getattr(served, f"on_{action}")(**request)
    except BaseException as raised:
        error = as_error(raised, CONFIG)
        reply = {"error": error.message, "hint": error.hint}
    _replies[threading.get_ident()] = kept = ctypes.create_string_buffer(json.dumps(reply).encode())
    return ctypes.addressof(kept)


_callback = ctypes.CFUNCTYPE(ctypes.c_void_p, ctypes.c_char_p)(_serve)


def install() -> None:
    library().lockstep_private_serve_compressor(_callback)

"""CUDA graphs for the CPU: like the real ones, they repeat operators on fixed memory and run no Python."""

import contextlib
from types import SimpleNamespace

import torch
from lockstep import _graphs
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves


class Recorder(TorchDispatchMode):
    def __init__(self):
        super().__init__()
        self.calls, self.overwritten = [], []

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        if operator is torch.ops.aten._local_scalar_dense.default:
            raise RuntimeError("called a synchronizing CUDA operation")
        for argument, value in zip(operator._schema.arguments, args):
            if argument.alias_info and argument.alias_info.is_write:
                self.overwritten += [(each, each.clone()) for each in tree_leaves(value)]
        result = operator(*args, **(kwargs or {}))
        self.calls.append((operator, args, kwargs or {}, result))
        return result


class EmulatedCapture:
    supports = staticmethod(lambda device: True)
    rehearsal = staticmethod(contextlib.nullcontext)

    def __init__(self, device):
        pass

    def record(self, work):
        with Recorder() as self.recorder:
            work()
        for tensor, value in reversed(self.recorder.overwritten):  # a capture computes nothing
            tensor.data.copy_(value)
        return SimpleNamespace(calls=self.recorder.calls)

    def mark(self, label):
        self.recorder.calls.append(label)

    def replay(self, graph, report=None):
        for call in graph.calls:
            if isinstance(call, int):
                if report:
                    report(call)
                continue
            operator, args, kwargs, outputs = call
            for output, result in zip(tree_leaves(outputs), tree_leaves(operator(*args, **kwargs))):
                if isinstance(output, torch.Tensor) and output.data_ptr() != result.data_ptr():
                    output.data.copy_(result)


_graphs.Capture = EmulatedCapture

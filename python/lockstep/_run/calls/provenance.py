"""Observes where the values of tensors come from, during a few steps.

A gradient is born when autograd delivers it to a parameter. It stays one while operators copy,
cast, join, pad or scale it, or add another gradient of the same parameter. Any other operator makes
what it writes unknown. A sum over some ranks is still a gradient for a sum over others. Compiled
kernels are invisible here, so sites.py checks the result.
regions.py stores what is known, as *runs* of consecutive values.
"""

from __future__ import annotations

import functools
import gc
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from torch import Tensor, nn

from ..._base import torch_private
from ..._base import torch_private_dispatch as dispatch
from ..._base.search import parameters_in
from ..isolation import FAULTS
from .call import ALL_REDUCE, SUMS, Call, tensors_in
from .regions import UNKNOWN, ZERO, Regions, Run, merged

COLLECTIVE = "collective"
CONVERTING = {"clone", dispatch.CAST, "neg", "nan_to_num"}
SCALING = {"mul", "div"}
ADDING = {"add", "sub"}
ELEMENTWISE = {"copy", *CONVERTING, *SCALING, *ADDING}
ZEROING = {"zero", "zeros", "zeros_like", "new_zeros"}
# Norms and biases stay exact. A longer vector is a flat parameter that holds matrices, as in FSDP1.
LONGEST_VECTOR = 1 << 16
MAIN_GRAD = "main_grad"  # Megatron and Transformer Engine accumulate a parameter's gradient there
Move = tuple[Tensor, list[Run]]  # a part of an operator's output, and its values


@functools.cache
def _describe(operator: Any) -> tuple[str, list[tuple[int, str]]]:
    """Returns an operator's name without "_foreach_" and a final "_", and what it writes to."""
    if str(operator).startswith(("c10d.", f"{dispatch.FUNCTIONAL}.")):
        return COLLECTIVE, []  # note_call() records what it writes
    return dispatch.plain_name(operator), dispatch.written_arguments(operator)


def _member(argument: Any, index: int) -> Any:
    """Returns what a foreach operator uses for one of its tensors."""
    return argument[index] if isinstance(argument, (list, tuple)) else argument


def leaves_of(roots: Any) -> Iterator[nn.Parameter]:
    """Yields the parameters that a backward pass from these tensors reaches."""
    nodes = [each.grad_fn for each in tensors_in(roots)]
    seen = set(nodes)
    while nodes:
        node = nodes.pop()
        if isinstance(getattr(node, "variable", None), nn.Parameter):
            yield node.variable  # type: ignore[union-attr]
        following = {each for each, _ in getattr(node, "next_functions", ())} - seen
        seen |= following
        nodes += following


def living_parameters() -> list[nn.Parameter]:
    """Returns all parameters of the process."""
    return [each for each in gc.get_objects() if issubclass(type(each), nn.Parameter)]


def parameter_names() -> dict[int, str]:
    """Returns the name of each parameter in the largest model that has it, by its id()."""
    # isinstance() would run the code of lazy proxies, and a module may be half constructed.
    modules = [each for each in gc.get_objects() if issubclass(type(each), nn.Module)]
    modules = [each for each in modules if dispatch.is_constructed(each)]
    children = {id(e) for module in modules for e in torch_private.own_modules(module).values()}
    models = sorted((parameters_in(e) for e in modules if id(e) not in children), key=len)
    return {id(each): name for model in models for name, each in model.items()}


class Provenance(torch_private.TorchDispatchMode):
    """Sees every operator while it is active, and changes none."""

    supports_higher_order_operators = True

    def __init__(self, on_failure: Callable[[Exception], None]) -> None:
        """After an error, it calls `on_failure`, and knows no gradient any more."""
        super().__init__()  # type: ignore[no-untyped-call]
        self.on_failure, self.has_failed = on_failure, False
        self.regions = Regions()
        # The parameters whose gradients may be rounded, by their id().
        self.matrices: weakref.WeakValueDictionary[int, Tensor] = weakref.WeakValueDictionary()
        # The sources that are sums: their parameter's id(), and the ranks that have added to them.
        self.summed: dict[int, tuple[int, frozenset[int]]] = {}
        self.sources: dict[tuple[int, frozenset[int]], int] = {}  # the reverse
        self.inputs: list[Tensor] = []  # of the functional collective that is running

    def is_innermost(self) -> bool:
        """Returns whether this is the only active dispatch mode of the calling thread."""
        return torch_private.dispatch_modes() == 1 and dispatch.innermost_mode() is self

    @classmethod
    def ignore_compile_internals(cls) -> bool:
        """Keeps compiled functions compiled."""
        return True

    def _guarded(self, note: Callable[..., None], *arguments: Any) -> None:
        try:
            if not self.has_failed:
                note(*arguments)
        except FAULTS as error:
            self.has_failed, self.regions = True, Regions()
            self.on_failure(error)

    def note_gradient(self, parameter: Tensor, gradient: Tensor | None) -> None:
        """A gradient hook. A layer that has added to `main_grad` itself may return None."""
        self._guarded(self._note_gradient, parameter, gradient)

    def _note_gradient(self, parameter: Tensor, gradient: Tensor | None) -> None:
        if parameter.ndim > 1 or parameter.numel() > LONGEST_VECTOR:
            self.matrices[id(parameter)] = parameter
        for each in tensors_in([gradient, getattr(parameter, MAIN_GRAD, None)]):
            self.regions.write(each, [Run(each.numel(), id(parameter))])

    def rows_of(self, call: Call, index: int) -> list[list[Run]]:
        """Returns the runs of each row of a sum's input. A functional all-reduce sums a copy."""
        is_copy = call.collective == ALL_REDUCE and index < len(self.inputs)
        return list(map(self.regions.read, [self.inputs[index]] if is_copy else call.rows(index)))

    def matrix_of(self, source: int, group: Any) -> Tensor | None:
        """Returns the parameter whose gradient a source is, if a sum over `group` may round it.
        That must not be a second sum over the same ranks."""
        if source not in self.summed:
            return self.matrices.get(source)
        parameter, ranks = self.summed[source]
        is_new = len(ranks.intersection(torch_private.group_ranks(group))) == 1
        return self.matrices.get(parameter) if is_new else None

    def note_call(self, call: Call) -> None:
        """Records what a collective will write."""
        self._guarded(self._note_call, call)

    def _note_call(self, call: Call) -> None:
        results: list[Move] = []
        is_known = call.group in torch_private.group_names()
        if call.collective in SUMS and is_known and call.is_regular:
            ranks = frozenset(torch_private.group_ranks(call.group))
            own_row = 0 if call.collective == ALL_REDUCE else call.group.rank()
            for index, part in enumerate(call.parts):
                runs = self.rows_of(call, index)[own_row]
                results.append((part, [self._summed(each, ranks) for each in runs]))
            # The inputs are used up. A compiled kernel may refill them unseen.
            for each in *call.tensors, *self.inputs:
                self.regions.write(each)
        for each in call.outputs:
            self.regions.write(dispatch.without_subclass(each))
        for part, runs in results:
            self.regions.write(part, runs)

    def _summed(self, run: Run, ranks: frozenset[int]) -> Run:
        """Returns the run that a sum over these ranks makes of one."""
        if run.source <= ZERO:
            return Run(run.size, UNKNOWN)
        parameter, earlier = self.summed.get(run.source, (run.source, frozenset()))
        origin = parameter, earlier | ranks
        source = self.sources.setdefault(origin, len(self.sources) + 1)  # no id() is that small
        self.summed[source] = origin
        return run._replace(source=source)

    def __torch_dispatch__(  # type: ignore[no-untyped-def]
        self, operator, types, args=(), kwargs=None
    ):
        keywords = kwargs or {}
        name, written = _describe(operator)
        if name == COLLECTIVE:
            is_functional = not str(operator).startswith("c10d.")
            self.inputs = tensors_in(args[:1]) if is_functional else []
            try:
                return operator(*args, **keywords)
            finally:
                self.inputs = []
        result = operator(*args, **keywords)
        if name != dispatch.UNSCALE:  # GradScaler only scales, so gradients remain gradients
            self._guarded(self._note_operator, name, written, args, keywords, result)
        return result

    def _note_operator(
        self,
        name: str,
        written: list[tuple[int, str]],
        arguments: Sequence[Any],
        keywords: Mapping[str, Any],
        result: Any,
    ) -> None:
        changed = [
            arguments[at] if at < len(arguments) else keywords.get(key) for at, key in written
        ]
        outputs = tensors_in(changed or result)
        moves = list(self._moves(name, arguments, keywords, outputs))
        if changed:
            for each in outputs:
                self.regions.write(each)
        for target, runs in moves:
            self.regions.write(target, runs)

    def _moves(
        self,
        name: str,
        arguments: Sequence[Any],
        keywords: Mapping[str, Any],
        outputs: list[Tensor],
    ) -> Iterator[Move]:
        """Yields the parts of the outputs whose values may be known, with their runs."""
        if name in ("cat", "stack"):
            yield from self._joined(name, outputs[0], *arguments[:2])
        elif name == "constant_pad_nd":
            yield from self._padded(outputs[0], *arguments[:3])
        elif name in ZEROING or (name == "fill" and not tensors_in(arguments[1])):
            source = ZERO if name in ZEROING or arguments[1] == 0 else UNKNOWN
            yield from ((each, [Run(each.numel(), source)]) for each in outputs)
        elif name in ELEMENTWISE and not keywords.get("rounding_mode"):
            for index, each in enumerate(outputs):
                if each.is_floating_point():
                    yield each, self._runs(name, *(_member(e, index) for e in arguments[:2]))

    def _joined(
        self, name: str, output: Tensor, parts: Sequence[Tensor], axis: int = 0
    ) -> Iterator[Move]:
        """Yields each input's slice of the result of cat or stack, if any input has a gradient."""
        inputs = [each for each in parts if each.numel()]
        runs = list(map(self.regions.read, inputs))
        if any(run.source > ZERO for each in runs for run in each):
            sizes = [each.shape[axis] if name == "cat" else 1 for each in inputs]
            yield from zip(output.detach().split(sizes, axis), runs)

    def _padded(
        self, output: Tensor, source: Tensor, widths: Sequence[int], value: float = 0
    ) -> Iterator[Move]:
        """Yields a zero-padded output as zeros, and then its inner part with the source's runs."""
        if value == 0 and min(widths, default=0) >= 0:  # a negative width crops
            inner = output.detach()
            for axis, before in enumerate(widths[::2], 1):  # pairs of widths, last axis first
                inner = inner.narrow(-axis, before, source.shape[-axis])
            yield output, [Run(output.numel(), ZERO)]
            yield inner, self.regions.read(source)

    def _runs(self, name: str, first: Any, second: Any = None) -> list[Run]:
        """Returns the runs of the result of an elementwise operator, or [] if it is unknown. They
        survive a scalar factor, and the addition of zeros or of the same runs."""
        left, right = (
            self.regions.read(each) if isinstance(each, Tensor) else [] for each in (first, second)
        )
        sizes = [sum(run.size for run in runs) for runs in (left, right)]
        if name in SCALING:
            return left if sizes[1] <= 1 else right if name == "mul" and sizes[0] <= 1 else []
        if name in ADDING:
            terms = [runs for runs in (left, right) if runs != merged([Run(max(sizes), ZERO)])]
            return left if not terms else terms[0] if terms[0] == terms[-1] else []
        return right if name == "copy" else left

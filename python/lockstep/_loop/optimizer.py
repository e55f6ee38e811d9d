"""DistributedOptimizer: any torch.optim.Optimizer, with gradients averaged over the ranks."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NoReturn, cast

import torch

from .._base import compressor_classes, compressor_server
from .._base import torch_private
from .._base.job import host_name, job
from .._base.library import ArgumentError, LockstepError
from .._base.patching import replaced
from .._base.process_sets import ProcessSet, global_process_set, optimizer_group
from .._base.reduction import Average, ReduceOp
from .._base.relaxed.local_steps import LocalSteps
from .._base.relaxed.rule import resolve
from .._base.settings import for_library, merged, without
from .reducer import Reducer
from .relaxed import apply_rule
from .replicas import Replicas


def _component(kind: str, text: Any) -> dict[str, object]:
    """Returns the settings for a text such as "powersgd:rank=2", with keys below `kind`."""
    if text is None:
        return {}
    if kind == "compress" and (not isinstance(text, str) or ".py:" in text):
        name = text if isinstance(text, str) else compressor_classes.register(text)
        return {"compress.name": "own", "compress.own.class": name}
    name, _, options = str(text).partition(":")
    pairs = [option.split("=", 1) for option in options.split(",") if option]
    if not isinstance(text, str) or any(len(pair) != 2 for pair in pairs):
        raise LockstepError(f"{text!r} is not of the form 'name' or 'name:key=value,key=value'")
    return {f"{kind}.name": name, **{f"{kind}.{name}.{key.strip()}": value for key, value in pairs}}


def _adapt_to_adam(settings: dict[str, str]) -> None:
    """Gives random_k the default that it has with Lockstep's own AdamW, if it is selected."""
    if "random_k" in settings.get("compress.name", "") + settings.get("compress.rules", ""):
        feedback = settings.get("compress.random_k.adam_feedback", "false")
        settings.setdefault("compress.random_k.feedback", feedback)


def _own_settings(settings: Mapping[str, str]) -> dict[str, object]:
    """Returns the settings for an exchange, which inherits those of its connection."""
    inherited = job().settings
    own = for_library(settings).items()
    result: dict[str, object] = {key: value for key, value in own if inherited.get(key) != value}
    if settings.get("compress.name") == "auto":
        result["compress.name"] = "auto"
    return result


class DistributedOptimizer(torch.optim.Optimizer):
    """Collective. Makes `optimizer` average the gradients over all ranks before each update.

    It extends `optimizer` in place and returns it, so a learning-rate scheduler can be created
    before or afterwards. The result cannot be copied or pickled; save its `state_dict()` instead.

    - `named_parameters` gives the parameters their names, which messages and `compress.rules` use.
    - `compression` selects a compressor, as in `"int8"`, `"topk:density=0.01"` or
      `Compression.fp16`. It also takes your own class with `compress()` and `decompress()`.
    - `op` is `Average` or `Sum`.
    - `sparse_as_dense` converts sparse gradients to dense ones before they are sent.
    - With a `process_set`, its first rank takes the place of rank 0, and each rank outside the set
      trains alone.
    - `algorithm` selects an all-reduce algorithm, as in `"ring"` or `"ring:segment=65536"`.
    - `settings` maps further setting keys to values, as in `{"exchange.overlap": False}`. With
      `{"sync.name": "diloco"}` or `{"preset": "across_sites"}`, the optimizer applies a
      synchronisation rule, and `compression` applies to its deltas.
    - With `check_replicas`, all ranks start from the weights of rank 0, as with DDP, and Lockstep
      warns if the weights drift apart later.
    - `backward_passes_per_step`, `gradient_predivide_factor`, `num_groups` and `groups` are
      accepted for Horovod scripts and have no effect. Any number of backward passes may precede a
      step, and gradients are always sent in buckets.

    Raises `LockstepError` if `optimizer` is already distributed, or if an argument or a setting is
    invalid.
    """

    _reducer: Reducer
    _replicas: Replicas
    _rule: LocalSteps | None
    _skips_synchronize = False

    def __new__(
        cls, optimizer: torch.optim.Optimizer, *arguments: Any, **options: Any
    ) -> DistributedOptimizer:
        if not isinstance(optimizer, torch.optim.Optimizer) or isinstance(
            optimizer, DistributedOptimizer
        ):
            raise LockstepError("expected a torch.optim.Optimizer that is not distributed yet")
        extended = type(
            "Distributed" + type(optimizer).__name__,
            (cls, type(optimizer)),
            {"__init__": _initialised},
        )
        self: Any = optimizer
        # The class changes only after __init__(), so that an error leaves the optimizer unchanged.
        cls.__init__(self, optimizer, *arguments, **options)
        optimizer.__class__ = extended
        if "step" in vars(optimizer):  # an LR scheduler's wrapper, which calls the original class
            self.step = functools.wraps(self.step)(functools.partial(self._run_step, self.step))
        return cast(DistributedOptimizer, optimizer)

    def __init__(
        self,
        optimizer: torch.optim.Optimizer,
        named_parameters: Iterable[tuple[str, torch.Tensor]] | None = None,
        compression: Any = None,
        backward_passes_per_step: int = 1,
        op: ReduceOp = Average,
        gradient_predivide_factor: float = 1.0,
        num_groups: int = 0,
        groups: object = None,
        sparse_as_dense: bool = False,
        process_set: ProcessSet | None = None,
        *,
        algorithm: str | None = None,
        settings: Mapping[str, object] | None = None,
        check_replicas: bool = True,
    ) -> None:
        pairs = list(named_parameters or ())
        if not all(isinstance(pair, tuple) for pair in pairs) or len(dict(pairs)) < len(pairs):
            raise ArgumentError(
                "named_parameters must be (name, parameter) pairs with unique names"
            )
        chosen = merged(
            job().all_settings,
            settings or {},
            _component("compress", compression),
            _component("allreduce", algorithm),
        )
        compressor_server.install()
        names = {id(parameter): name for name, parameter in pairs}
        group = optimizer_group(process_set)
        resolved = resolve(chosen, group.place.size, lambda: group.allgather_object(host_name()))
        if "betas" in optimizer.defaults:
            _adapt_to_adam(resolved.settings)
        of_gradients = _own_settings(resolved.settings)
        self._rule = within = None
        plan = resolved.compression
        if resolved.rule is not None:
            self._rule, within = apply_rule(resolved.rule, group, resolved.settings, plan)
            of_gradients, plan = without("compress", of_gradients), plan.exact
        for note in resolved.unused.values():
            group.warn(note)
        self._reducer = Reducer(
            optimizer, names, op, of_gradients, plan, group, sparse_as_dense, within
        )
        self._replicas = Replicas(self._reducer, dict(pairs), enabled=check_replicas)
        self.process_set = process_set or global_process_set
        """The `ProcessSet` that was passed to the constructor, or else `global_process_set`."""
        self.backward_passes_per_step = backward_passes_per_step
        """The value that was passed to the constructor. It has no effect on training."""

    def set_backward_passes_per_step(self, passes: int) -> None:
        """Sets the attribute `backward_passes_per_step`, which has no effect on training."""
        self.backward_passes_per_step = passes

    def synchronize(self) -> None:
        """Collective. Averages the gradients now, for example so that you can clip them.

        The next `step()` does not average them again.
        """
        self._reducer.averaged = None
        self._reducer.synchronize("synchronize()")
        self._replicas.check()

    @contextlib.contextmanager
    def skip_synchronize(self) -> Iterator[None]:
        """Returns a context manager in which `step()` uses the gradients as they are and does not
        communicate."""
        with replaced(self, "_skips_synchronize", True):
            yield

    @torch_private.without_step_hooks
    def step(self, *arguments: Any, **options: Any) -> Any:
        """Collective. Averages the gradients, calls the original optimizer's `step()` and returns
        its result.

        With a closure, the gradients and the loss are averaged after each call of the closure.
        """
        return self._run_step(super().step, *arguments, **options)

    def _run_step(self, step: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Averages the gradients, or makes the closure do so, and calls the original `step`."""
        if not self._skips_synchronize:
            if arguments and callable(arguments[0]):
                arguments = (self._distribute(arguments[0]), *arguments[1:])
            elif options.get("closure") is not None:
                options["closure"] = self._distribute(options["closure"])
            else:
                self._reducer.synchronize("step()")
            self._replicas.check()
        self._replicas.record_step(local=self._skips_synchronize and self._reducer.averaged is None)
        if self._rule is not None:
            self._reducer.find_parameters()
            self._rule.register(self._reducer.parameters)
            trained = (each for each in self._reducer.parameters.values() if each.requires_grad)
            size = sum(each.nbytes for each in trained)
            self._rule.links.count_gradients(size, self._rule.is_local)
            self._rule.after_pass(())
            self._rule.before_step(self, has_closure=False, created_at=0)
        try:
            result = step(*arguments, **options)
        finally:
            self._reducer.averaged = None
        if self._rule is not None:
            self._rule.after_step(self)
            if not self._rule.is_local:
                self._reducer.widen()
        return result

    def _distribute(self, closure: Callable[[], Any]) -> Callable[[], Any]:
        """Returns a closure that also averages the gradients and the loss."""
        # PyTorch's optimizers call the closure first. Others, such as SAM, also use the gradients
        # from before.
        foreign = not super().step.__module__.startswith("torch.optim.")
        if foreign and any(
            self._reducer.group.gather_integers(len(self._reducer.overlap.passes), "step(closure)")
        ):
            self._reducer.synchronize("step(closure)")
        run = functools.partial(self._run_closure, closure)
        return run if self._rule is None else self._rule.outside_step(self, run)

    def _run_closure(self, closure: Callable[[], Any]) -> Any:
        self._reducer.averaged = None
        loss = closure()
        self._reducer.synchronize("the closure")
        if isinstance(loss, (int, float)):
            return self._reducer.allreduce(torch.tensor(loss, dtype=torch.float64)).item()
        return self._reducer.allreduce(loss.detach()) if isinstance(loss, torch.Tensor) else loss

    def zero_grad(self, *arguments: Any, **options: Any) -> None:
        """Resets the gradients with the original optimizer's `zero_grad()`."""
        self._reducer.averaged = None
        super().zero_grad(*arguments, **options)

    def _before_inf_check(self, flags: list[torch.Tensor]) -> None:
        """Averages the gradients and combines the Inf flags, so that GradScaler finds the same on
        all ranks. An earlier unscale_() may have checked only local gradients."""
        if not self._skips_synchronize:
            self._reducer.synchronize("GradScaler.step()")
            for found in flags:
                found.copy_(self._reducer.allreduce(found) > 0)

    @property
    def bytes_sent(self) -> int:
        """The total number of bytes that this rank has sent for gradient buckets and deltas."""
        self._reducer.group.require_active()
        exchange = self._reducer.exchange
        sent = self._reducer.earlier_bytes + (0 if exchange is None else exchange.bytes_sent())
        return sent + (0 if self._rule is None else round(self._rule.links.bytes_sent))

    def compression_state_dict(self) -> dict[str, Any]:
        """Collective. Returns the bucket order and the error-feedback residuals of all ranks.

        They are not part of `state_dict()`, which is not collective. Save both to resume a
        compressed run exactly.

        Under a synchronisation rule, it averages the replicas and returns the outer state instead.
        """
        if self._rule is not None:
            self._rule.before_read()
            return {"outer": copy.deepcopy(self._rule.state_dict())}
        return self._reducer.state_dict()

    def load_compression_state_dict(self, state: Mapping[str, Any]) -> None:
        """Collective. Restores the result of `compression_state_dict()`.

        If the number of ranks has changed, every rank gets the mean of the saved residuals.
        """
        if "outer" not in state:
            self._reducer.load_state_dict(state if self._rule is None else {})
        elif self._rule is not None:
            self._rule.load_state_dict(state["outer"])

    def __reduce__(self) -> NoReturn:
        raise LockstepError(
            "a DistributedOptimizer cannot be copied or pickled", "use its state_dict()"
        )


torch_private.watch_grad_scaler(DistributedOptimizer, DistributedOptimizer._before_inf_check)


def _initialised(*arguments: Any, **options: Any) -> None:
    """Replaces the __init__() that Python calls after __new__()."""

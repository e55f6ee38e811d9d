"""Lets DeepSpeed's ZeRO-2 and ZeRO-3 sum their gradients once per step, under `auto`.

They would sum those of each microbatch over all ranks. The engine declares which microbatch is the
last. In an earlier one, Lockstep takes each gradient before DeepSpeed sees it, and holds it within
the node (held_gradients.py). To DeepSpeed, the parameter was then unused. In the last microbatch,
it gets the total. Whatever else uses the gradients first *releases* all that are held.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import weakref
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.settings import without
from .. import patches
from ..calls.budget import MEMORY_SHARE, free_host_bytes
from ..calls.call import scatters_by_all_reduce
from ..calls.ledger import GRADIENTS
from ..calls.passes import Passes
from ..calls.sums import Sums
from ..distributed.context import Context
from . import memory
from .held_gradients import HeldGradients
from .ranks import Ranks

RELEASE = "0.20."  # earlier ones keep a stale gradient for a parameter that a microbatch skips
STAGES = {"DeepSpeedZeroOptimizer": 2, "DeepSpeedZeroOptimizer_Stage3": 3}
# The methods of these optimizers that get each gradient, that end a backward pass, and that read,
# write or discard the sums.
READY, EPILOGUE = (
    "reduce_ready_partitions_and_remove_grads",
    "overlapping_partition_gradients_reduce_epilogue",
)
USERS = (
    *("step", "zero_grad", "load_state_dict", "offload_states", "get_fp32_grad_partitions"),
    *("get_fp32_grad_for_param", "get_local_fp32_grad_for_param"),
    *(
        "set_fp32_grad_for_param",
        "set_local_grad_for_param",
        "update_fp32_grad_for_param_vectorized",
    ),
)
FIRST_STEPS, PERIOD = 16, 16  # the ranks decide after each of the first steps, and then so often
IS_READ = "the script uses the gradients between two microbatches"


def _groups_of(engine: Any) -> list[Any]:
    """Returns the process groups of the sums. Under ZeRO-3, each parameter has its own."""
    usual = engine.optimizer.dp_process_group
    trained = (each for each in engine.module.parameters() if each.requires_grad)
    groups = (getattr(each, "ds_process_group", usual) or dist.group.WORLD for each in trained)
    return list(dict.fromkeys(groups)) or [usual]


def why_unsuited(engine: Any, ranks: int) -> str:
    """Returns what in an engine's configuration would not give the same result, or ""."""
    optimizer, stage = engine.optimizer, engine.zero_optimization_stage()
    if not sys.modules["deepspeed"].__version__.startswith(RELEASE):
        return f"that is tested only with DeepSpeed {RELEASE}x"
    has_fp32_sums = optimizer.gradient_accumulation_dtype != optimizer.dtype
    autocast = engine.torch_autocast_dtype() if engine.torch_autocast_enabled() else None
    has_fp16 = torch.float16 in (optimizer.dtype, engine.communication_data_type, autocast)
    group, *others = _groups_of(engine)
    is_divided = others or engine.has_moe_layers or dist.get_world_size(group) < ranks
    obstacles = {
        "its optimizer has other methods": not {READY, EPILOGUE} <= {*dir(optimizer)},
        "a sum of fp16 gradients could overflow sooner": has_fp16,
        "the last microbatch is not declared": not engine.managed_gradient_accumulation(),
        "the job is not only data-parallel": is_divided,
        "ZenFlow handles the gradients": engine.zenflow,
        "DeepCompile handles the gradients": engine.is_deepcompile_enabled(),
        "ZeRO-2 lets the script read its fp32 sums at any time": stage == 2 and has_fp32_sums,
    }
    return next((reason for reason, applies in obstacles.items() if applies), "")


class Deferral:
    """Serves the optimizer of one engine. Under ZeRO, all ranks run the same microbatches."""

    def __init__(self, context: Context, passes: Passes, sums: list[Sums], engine: Any) -> None:
        """Collective, between two steps."""
        self.context, self.passes, self.sums = context, passes, sums
        self.engine, optimizer = weakref.proxy(engine), engine.optimizer
        [self.group], self.microbatches = _groups_of(engine), engine.gradient_accumulation_steps()
        members = dist.get_process_group_ranks(self.group)
        self.deciders = context.groups.connect(
            members, without("compress", context.settings_for(self.group)), name="deferral"
        )
        ranks = Ranks(self.group, [context.nodes()[each] for each in members])
        self.gradients = HeldGradients(ranks, optimizer.gradient_accumulation_dtype)
        self.arguments: dict[Tensor, tuple[Any, ...]] = {}  # the further ones of READY
        self.is_on = self.has_ended = self.is_within_step = self.is_releasing = False
        self.obstacle = ""  # what this rank has found
        self.steps = 0
        methods: dict[str, Callable[..., Any]] = dict.fromkeys(USERS, self._use)
        methods.update({READY: self._ready, EPILOGUE: self._epilogue})
        for name in methods.keys() & dir(optimizer):
            setattr(optimizer, name, functools.partial(methods[name], getattr(optimizer, name)))

    @contextlib.contextmanager
    def _own_work(self) -> Iterator[None]:
        with torch.no_grad(), self.context.groups.own_traffic():
            yield

    def _ready(self, ready: Callable[..., None], parameter: Tensor, *others: Any) -> None:
        """Gets a parameter whose gradient the backward pass has completed."""
        is_early = not (self.is_releasing or self.engine.is_gradient_accumulation_boundary())
        self.is_within_step |= is_early
        gradient, held = parameter.grad, self.gradients.held
        # A tiled layer goes on adding to its gradient, and so does coalesce_grad_reduction().
        is_complete = (
            getattr(parameter, "ds_grad_is_ready", True) and not self.engine.inside_no_sync_ctxt
        )
        if gradient is None or gradient.is_sparse or not is_complete:
            return ready(parameter, *others)
        if is_early and self.is_on:
            with self._own_work():
                self.gradients.add(parameter, gradient.detach())
            self._count_saving(gradient)
            self.arguments[parameter], parameter.grad = others, None
            return None
        if parameter in held:
            with self._own_work():
                self.gradients.complete()
                gradient.data = self.gradients.take(parameter, gradient.detach())
            self.passes.show_gradient(parameter, gradient)
        return ready(parameter, *others)

    def _count_saving(self, gradient: Tensor) -> None:
        """Counts what an exact step would send. ZeRO-2 sums with an all-reduce."""
        is_halved = self.engine.zero_optimization_stage() == 3 and not scatters_by_all_reduce(
            self.group, gradient.device
        )
        exact, _ = self.gradients.ranks.scatter_bytes(gradient.nbytes * (1 if is_halved else 2))
        self.context.totals.add(exact)
        if self.context.ledger.is_counting:
            self.context.ledger.add(GRADIENTS, "the sums of earlier microbatches", exact)

    def _epilogue(self, epilogue: Callable[[], None]) -> None:
        """Ends a backward pass. The last one also sums what only earlier ones have used."""
        with self._own_work():
            self.gradients.complete()
        if self.is_releasing or self.engine.is_gradient_accumulation_boundary():
            self.is_within_step = False
            self._release()
        epilogue()

    def _release(self) -> None:
        """Collective. Passes all held gradients to DeepSpeed, as if a backward pass had them."""
        optimizer = self.engine.optimizer
        for parameter in list(self.gradients.held):
            if hasattr(optimizer, "setup_buckets"):  # ZeRO-2 frees them after each pass
                optimizer.setup_buckets()
            # A parameter of ZeRO-3 has no values now, and takes only a gradient of that shape.
            parameter.grad = torch.empty_like(parameter)
            with self._own_work():
                parameter.grad.data = self.gradients.take(parameter, None)
            getattr(optimizer, READY)(parameter, *self.arguments[parameter])

    def _use(self, method: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Precedes a use of the sums. Within a step, it completes them, and ends the deferral."""
        if self.is_within_step:
            self.obstacle = IS_READ
        if self.gradients.held:
            # If only some ranks come here, this names them, and their calls match no other.
            self.deciders.gather_integers(0, "the use of deferred gradients")
            self.is_releasing = True
            getattr(self.engine.optimizer, EPILOGUE)()
            self.is_releasing = False
            self._turn_off(IS_READ)
        return method(*arguments, **keywords)

    def after_step(self) -> None:
        """Collective. Begins once `auto` has found the link too slow for these sums. From then on,
        it only checks the memory, because deferred sums never send more."""
        self.steps += 1
        if self.has_ended or (self.steps > FIRST_STEPS and self.steps % PERIOD):
            return
        is_wanted = self.is_on or any(each.is_on for each in self._lanes())
        own = is_wanted, self.obstacle or (self._lack_of_memory() if is_wanted else "")
        wishes, obstacles = zip(*self.deciders.allgather_object(own))
        if all(wishes) and any(obstacles):
            self._turn_off(next(filter(None, obstacles)))
        elif all(wishes) and not self.is_on:
            self.is_on = True
            for each in self._lanes():
                each.protocol.scale_rounds(1, self.microbatches)
            self.context.directory.detail(
                "compress.name=auto sums DeepSpeed's gradients once per step"
            )

    def _lanes(self) -> list[Sums]:
        return [each for each in self.sums if each.group is self.group]

    def _lack_of_memory(self) -> str:
        trained = [each for each in self.engine.module.parameters() if each.requires_grad]
        needed = self.gradients.needed_bytes(getattr(e, "ds_numel", e.numel()) for e in trained)
        if trained[0].is_cuda:
            room = memory.room_on(trained[0].device)
            if self.is_on:  # the peak includes the sums
                return "" if room > 0 else "the GPU's memory has become scarce"
            return memory.lack_of_memory(needed, MEMORY_SHARE * room)
        is_short = needed > MEMORY_SHARE * free_host_bytes(self.context)
        return f"it needs {needed / 2**20:,.0f} MiB of memory for each rank" if is_short else ""

    def _turn_off(self, reason: str) -> None:
        """Collective. Leaves the gradients to DeepSpeed for the rest of the run."""
        if self.is_on:
            for each in self._lanes():
                each.protocol.scale_rounds(self.microbatches, 1)
        self.is_on, self.has_ended = False, True
        _note_unused(self.context, reason)


def _note_unused(context: Context, reason: str) -> None:
    context.detail_once(f"DeepSpeed still sums the gradients of each microbatch, because {reason}")


def install(context: Context, passes: Passes, sums: list[Sums]) -> None:
    """Gives each engine that accumulates gradients across nodes a Deferral, at its first step."""
    deferrals: weakref.WeakKeyDictionary[Any, Deferral | None] = weakref.WeakKeyDictionary()

    def create(engine: Any) -> Deferral | None:
        is_zero = (
            STAGES.get(type(engine.optimizer).__name__, 0) == engine.zero_optimization_stage() > 0
        )
        if not is_zero or engine.gradient_accumulation_steps() == 1:
            return None
        if reason := why_unsuited(engine, len(context.groups.everyone)):
            _note_unused(context, reason)
        elif context.is_in_job(_groups_of(engine)[0]):
            return Deferral(context, passes, sums, engine)
        return None

    def step(
        real_step: Callable[..., Any], engine: Any, /, *arguments: Any, **keywords: Any
    ) -> Any:
        before = getattr(engine, "global_steps", 0)
        result = real_step(engine, *arguments, **keywords)
        is_last = getattr(engine, "global_steps", 0) > before
        if is_last and engine not in deferrals:
            deferrals[engine] = create(engine)
        if is_last and (deferral := deferrals[engine]) is not None:
            deferral.after_step()
        return result

    if len(set(context.nodes())) > 1:
        patches.at_import(patches.ENGINE_STEP, patches.wrap, step)

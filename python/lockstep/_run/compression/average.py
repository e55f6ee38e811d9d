"""The owner of an exchange, for the gradients of DDP and FSDP2 and the deltas of a rule.

A backend cannot compress, because it sees neither shapes nor which tensors are gradients. GPU
gradients use device_exchange.py if it has their compressors, and all others library_exchange.py.
"""

from __future__ import annotations

import gc
import itertools
import weakref
from collections.abc import Sequence
from typing import Any

import torch
import torch.distributed as dist

from ..._base.audit.audit import Audit
from ..._base.audit.levels import Levels
from ..._base.audit.optimizers import make_replicas_equal, optimizers
from ..._base.audit.sampling import sum_with
from ..._base.auto_compression import Choice
from ..._base.compression_plan import BUCKET_MIB, CompressionPlan
from ..._base.exchange import Exchange
from ..calls.call import scatters_by_all_reduce
from ..calls.members import Members
from ..distributed.context import Context
from ..distributed.ddp import CPU_BUCKET_MIB
from . import device_exchange, memory
from .accumulation import Increments
from .codecs import Tensors
from .device_exchange import CallExchange, DeviceExchange
from .library_exchange import LibraryExchange, exclusively
from .meter import Meter
from .own_codec import OwnCodec
from .pieces import PIECE_VALUES, SMALL_PIECE_VALUES
from .ranks import Ranks
from .twins import Twin

MEASURED_STEPS = 3  # of an exchange, before the log has its share of the bytes
REMEMBERED_STEPS = 20  # without accumulation, after which its memory is freed
COMPRESSIBLE = (torch.float32, torch.bfloat16, torch.float16)


class Average:
    """Creates, replaces, saves, restores and releases the exchange of one model.

    Each step calls send() if `plan` has a compressor, and then end_step(). An exchange has only the
    residuals that it has computed itself, except for those of an own compressor.
    """

    def __init__(
        self,
        context: Context,
        process_group: Any,
        owner: object,
        period: int = 0,
        scatters: bool = False,
        model: Sequence[int] = (),
        source: str = "",
        overlaps: bool = True,
        peers: Members | None = None,
        data_ranks: int = 0,
    ) -> None:
        """Collective over the group. Once `owner` is gone, the next model of the group releases
        this one. With a `period`, it averages the deltas of a rule. If it `scatters`, the owner
        sends the gradients itself, and each rank receives a shard. Under `auto`, this and
        end_step() are collective over all ranks of the `model`. `source` is that of the Meter, and
        `overlaps` says whether compressed transfers run during the backward pass. With `peers`,
        it agrees through those instead of a connection, and only its owner releases it.
        `data_ranks` counts the ranks that divide a batch, if they are more than the group."""
        self.context, self.owner, self.scatters = context, weakref.ref(owner), scatters
        self.members = members = dist.get_process_group_ranks(process_group)
        nodes, setting = context.nodes(), context.options.compression
        if period or scatters:
            if "int2" in setting.normalised:
                context.detail_once(
                    "a rule's deltas and FSDP2's reduce-scatter use int4 instead of int2"
                )
            setting = setting.not_normalised() if period else setting.without_rms()
        self.ranks = ranks = Ranks(process_group, [nodes[each] for each in members])
        settings = context.settings_for(process_group)
        self.has_connection = peers is None
        self.group: Any = peers or context.groups.connect(members, settings, name="compression")
        self.key = context.stored.key_of(members, len(set(nodes)))
        self.deciders: Any = self.group
        self.layout = members, list(model)
        if setting.levels and len(model) > len(members):
            self.deciders = context.groups.connect(sorted(model), settings, name="compression")
        announce, link = context.announce_level, context.link_of(process_group)
        self.choice = Choice(setting.name, self.deciders, self._sum, announce, link=link)
        self.clock = self.choice.clock
        self.audit = Audit(self._sum, ranks.size, ranks.rank if scatters else None)
        parts = self.choice, self.audit, context.findings, self._say
        kinds = {} if period else context.stored.optimizer_kinds
        self.levels = Levels(setting, *parts, period, kinds, overlaps)
        self.meter = Meter(context, ranks, source, scatters)
        self.twin: Twin | None = None
        if setting.levels:
            # The other ranks of the job may hold copies of this group's weights.
            is_part = not period and max(data_ranks, len(members)) < len(context.groups.everyone)
            self._start_auto(f"{type(owner).__name__} {scatters}" if is_part else "")
        # The stored state is valid only for the weights that the first optimizer step finds.
        self.awaits_state = context.stored.has_state and context.stored.optimizer is None
        self.is_restored = not context.stored.has_state
        self.exchange: LibraryExchange | DeviceExchange | None = None
        self.squares: dict[str, Any] = {}  # the running RMS, between two exchanges
        self.increments: Increments | None = None  # if the script accumulates without no_sync()
        self.repeated = -REMEMBERED_STEPS  # the last optimizer step with several passes
        self.last_step = -1  # that of the previous pass
        self.steps = 0  # of the current exchange
        self.sizes: dict[str, int] = {}  # the bytes of its tensors
        self.is_new = True
        # The last check of the GPU's memory has followed an optimizer step, which allocates.
        self.knows_peak = False
        self.has_room = False  # for a reduce-scatter's usual pieces, on all GPUs
        self.counted: int | None = None  # the optimizer steps before the last exact pass
        self._check_shared_memory()
        self._update()
        self.begin({})
        context.averages.append(self)

    def _start_auto(self, twin_kind: str) -> None:
        """Collective. Continues from the stored level, and joins the twins if it has a kind."""
        context, levels = self.context, self.levels
        name, limits = self.deciders.broadcast_object(context.stored.choice(self.key))
        if name in levels.setting.levels:
            levels.resume(name, limits)
            context.announce_start(name)
        if twin_kind:
            key, is_first = self.group.broadcast_object(self.key), self.ranks.rank == 0
            self.twin = Twin(context.twins, levels, twin_kind, self.members, key, is_first)

    def _say(self, text: str) -> None:
        """Prints a line once for the group, and names its ranks unless it has all."""
        if self.ranks.rank == 0:
            is_part = self.ranks.size < len(self.context.groups.everyone)
            output = self.context.directory.output
            output.detail(f"{text} (ranks {self.members})" if is_part else text)

    def _sum(self, sample: torch.Tensor) -> Any:
        """Starts the all-reduce of an audit or a probe."""
        self.meter.count_all_reduce(sample)
        if sample.device.type not in dist.get_backend_config(self.ranks.group):  # it is offloaded
            return sum_with(self.group)(sample)
        with self.context.groups.own_traffic():
            return dist.all_reduce(sample, group=self.ranks.group, async_op=True)

    def add_transfer(self, *tensors: torch.Tensor) -> None:
        """Tells the clock and the ledger that these gradients are summed."""
        group = self.ranks.group  # a true reduce-scatter sends half the bytes of an all-reduce
        is_halved = self.scatters and not scatters_by_all_reduce(group, tensors[0].device)
        self.clock.add(*tensors, share=0.5 if is_halved else 1)
        self.meter.enter(tensors, is_halved, compresses=bool(self.plan.label))

    def _others(self) -> list[Average]:
        return [e for e in list(self.context.averages) if isinstance(e, Average) and e is not self]

    def _check_shared_memory(self) -> None:
        """Collective. Keeps the exchange exact if an all-to-all could crash NCCL."""
        setting = self.levels.setting
        names = {*setting.levels, setting.name, *(name for _, name in setting.rules)}
        # The connections of an earlier model already take their share of that memory.
        if any(e.ranks.connected for e in self._others() if e.ranks.group is self.ranks.group):
            return
        if names & {"int8", "int4", "int2"} and "nccl" in dist.get_backend_config(self.ranks.group):
            lack = self.ranks.lack_of_shared_memory() if torch.cuda.is_initialized() else ""
            if reason := max(self.group.allgather_object(lack)):
                self.levels.turn_off(reason)

    @property
    def is_settled(self) -> bool:
        """Returns whether `plan` is the one that the settings lead to."""
        return self.choice.is_settled and self.plan == self.levels.plan

    @property
    def intended(self) -> CompressionPlan:
        """Returns the plan that applies once no exact steps are left."""
        return self.levels.plan

    def _update(self) -> None:
        """Sets `plan`. It is exact during compress.exact_steps, and while a stored state waits."""
        is_exact = self.levels.exact_steps or self.awaits_state
        self.plan = self.levels.setting.exact if is_exact else self.levels.plan

    def begin(self, tensors: Tensors) -> None:
        """Restarts the audit and the count of bytes, for these tensors with the current plan."""
        self.audit.restart(self.plan, tensors)
        self.steps = self.measured_from = 0  # the latter: when the running RMS became full
        self.meter.restart()

    def create(self, buckets: Sequence[Tensors], per_call: bool = False) -> None:
        """Collective. Creates or replaces the exchange. The gradients are in the order in which
        they complete. If it is `per_call`, each bucket is sent on its own."""
        if any(each.state or each.compressor.states() for each in self._own_codecs()):
            self.context.note_once(
                "the compressor's state is reset when its tensors change or are overwritten"
            )
        self._free(keeps_rms=True)
        squares, self.squares = self.squares, {}
        options = self.context.options
        gradients = {key: each for bucket in buckets for key, each in bucket.items()}
        first = next(iter(gradients.values()))
        self.begin(gradients)
        self.sizes = {name: each.nbytes for name, each in gradients.items()}
        if per_call or device_exchange.is_supported(self.plan, first.device, self.ranks.group):
            kind = CallExchange if per_call else DeviceExchange
            self.exchange = kind(self.plan, self.ranks, buckets, squares)
            self.context.has_device_exchange = True
            self._restore()
        else:
            settings = self.plan.settings_after(options.compression)
            if options.compression.exact_steps:
                settings["compress.exact_steps"] = 0
            if "exchange.bucket_mib" not in options.settings:
                usual_mib = BUCKET_MIB if first.is_cuda else CPU_BUCKET_MIB
                sizes = self.plan.bucket_settings(gradients.values(), usual_mib)
                settings.update({key: sizes[key] for key in sizes.keys() - options.settings.keys()})
            with exclusively(first.device):
                exchange = Exchange(self, gradients, settings, self.group)
                exchange.continue_from(squares)
            self.exchange = LibraryExchange(exchange, self.ranks.size)
            self.meter.follow(self.exchange)
        self._warn_about_route(self.exchange)

    def drop_exchange(self) -> None:
        """Frees the exchange and its running RMS, because its tensors have changed."""
        self._free()
        self.audit.forget_rms()
        self.begin({})

    def _free(self, keeps_rms: bool = False) -> None:
        """Frees the exchange. If it `keeps_rms`, the next one continues with its running RMS."""
        if not keeps_rms:
            self.squares = {}
        if self.exchange is not None:
            if keeps_rms and self.audit.normalised:
                self.squares = self.exchange.running_squares()
            self.exchange.free()
        self.exchange = None
        self.meter.follow(None)

    def _own_codecs(self) -> list[OwnCodec]:
        parts = self.exchange.parts if isinstance(self.exchange, DeviceExchange) else ()
        return [each for each in parts if isinstance(each, OwnCodec)]

    def state_dicts(self) -> list[dict[str, Any]]:
        return [each.state_dict() for each in self._own_codecs()]

    def _restore(self) -> None:
        """Collective. Gives the first own codecs their stored state, if all ranks have it."""
        if self.is_restored or not (codecs := self._own_codecs()):
            return
        self.is_restored, stored = True, self.context.stored
        states = list(filter(None, (stored.take(each.key()) for each in codecs)))
        if not all(self.group.allgather_object(len(states) == len(codecs))):
            return self._say(
                "the compressor's state is reset, because the weights or the ranks are not those "
                "of the last stop"
            )
        for codec, state in zip(codecs, states):
            codec.load_state_dict(state)
        stored.is_restored = True
        self._say("the compressor continues with its state of the last stop")

    def _warn_about_route(self, exchange: LibraryExchange | DeviceExchange) -> None:
        """Warns if the data takes another way than the settings suggest."""
        context, label = self.context, self.plan.label
        if isinstance(exchange, LibraryExchange):
            if detour := exchange.exchange.host_detour():
                context.warn_once(
                    f"{label or 'the exchange'} {detour}. With an NCCL process group, bf16, fp16, "
                    "powersgd, and the integers without stochastic rounding, stay on the GPU"
                )
            for text in self.plan.pattern_notes:
                context.warn_once(text)
            return
        for text in exchange.notes:
            context.note_once(text)
        if "allreduce.name" in context.options.settings and exchange.has_two_shot():
            context.warn_once(
                f"{label} does not follow allreduce.name on the script's NCCL group, where it "
                "takes the two-shot exchange; powersgd, and bf16 and fp16 without error feedback, "
                "follow ring and tree"
            )

    def send(self, gradients: Tensors, complete: bool) -> None:
        """Collective. Starts the buckets whose gradients are all there. If `complete`, it writes
        the averages into them."""
        assert self.exchange is not None
        if self.increments is not None:
            self.increments.subtract(gradients)
            if complete:
                self.increments.start()
        self.audit.before(gradients)
        with self.context.groups.own_traffic():
            self.exchange.send(gradients, complete)
        if complete:
            self.audit.after(gradients, 1 / self.ranks.size)
            if self.increments is not None:
                self.increments.add(gradients)
            self.meter.count_library()
            self.meter.add_exact(2 * sum(self.sizes.get(name, 0) for name in gradients))

    def end_step(self, parameters: Tensors, gradients: Tensors) -> bool:
        """Collective. Returns whether `plan` has changed, in which case there is no exchange. If
        the audit fails, it makes replicas with `gradients` equal."""
        stored, before = self.context.stored, self.plan
        if self.is_new:
            self.is_new = False
            self._release_abandoned()
        self.steps += 1
        self._notice_accumulation()
        has_changed = self.levels.end_step(parameters, self._begins_step())
        if has_changed and self.audit.failure and gradients:
            make_replicas_equal(self.group, parameters, gradients, self.context.directory.step)
        if self.awaits_state:  # under join(), a rank may make no step
            self.awaits_state = not any(self.group.allgather_object(stored.optimizer is not None))
        if self.levels.setting.levels and not self.choice.is_off:
            stored.keep_choice(self.key, self.choice.name, self.levels.limits.coarsest)
        if not self.levels.is_captured:
            if self.twin is not None:
                self.twin.end_round()
            self._update()
            self._provide_memory(parameters, was_exact=not before.label)
        if not self.levels.feeds_optimizer:
            self.context.note_noise(self.plan.name, of_deltas=True)
        if self.plan != before:
            self._free(keeps_rms=bool(self.plan.label))
            self.begin({})
        elif self.audit.steps <= self.audit.filled:  # 16 bits are sent, which is not typical
            self.measured_from = self.steps
            if self.audit.steps == self.audit.filled:
                self.meter.restart()
        elif self.steps == self.measured_from + MEASURED_STEPS:
            self.report()
        return self.plan != before

    def _notice_accumulation(self) -> None:
        """Lets the audit tell all ranks whether an optimizer step takes several passes."""
        step = self.context.directory.step
        if step == self.last_step:
            self.repeated = step
        self.last_step = step
        self.audit.flag = step - self.repeated < REMEMBERED_STEPS

    def _provide_memory(self, parameters: Tensors, was_exact: bool) -> None:
        """Collective. Starts or ends the sending of increments. Stays exact if they, the state of
        a new exchange or its pieces would not fit on a GPU."""
        has_exchange = bool(self.plan.label) and not self.scatters
        accumulates = has_exchange and self.levels.feeds_optimizer and self.audit.any_flag
        begins = accumulates and self.increments is None
        has_state = has_exchange and (was_exact or self.exchange is None)
        is_due = was_exact or has_state or begins or not self.knows_peak
        if self.plan.label and is_due:
            self._check_gpu_memory(parameters, has_state, has_bases=begins)
        if not (accumulates and self.plan.label):
            self.increments = None
        elif begins:
            self.increments = Increments(self._sum, self.ranks.size)

    def _check_gpu_memory(self, parameters: Tensors, has_state: bool, has_bases: bool) -> None:
        """Collective. Turns compression off unless all GPUs have room for a piece, and for what
        memory.lasting_bytes() counts. Sets `has_room` and `knows_peak`."""
        if not any(each.is_cuda for each in parameters.values()):
            return
        lasting = memory.lasting_bytes(self.plan, parameters, has_state, has_bases)
        room = memory.room_bytes(parameters)
        if self.scatters:
            piece = memory.scatter_piece_bytes(parameters, SMALL_PIECE_VALUES)
        else:
            piece = memory.exchange_piece_bytes(self.plan, parameters)
        lack = memory.lack_of_memory(lasting + piece, room)
        has_room = memory.scatter_piece_bytes(parameters, PIECE_VALUES) <= room
        has_stepped = self.context.directory.step > 0 or not optimizers()
        lacks, rooms, steps = zip(*self.group.allgather_object((lack, has_room, has_stepped)))
        self.knows_peak = any(steps)
        self.has_room = self.knows_peak and all(rooms)
        if reason := max(lacks):
            self.levels.turn_off(reason)
            self._update()

    def _begins_step(self) -> bool:
        """Collective. Returns whether this pass counts as one of compress.exact_steps: the first
        after each optimizer step does, and every pass if no rank has an optimizer (step -1)."""
        if not (self.levels.exact_steps and self.levels.feeds_optimizer):
            return True
        own = self.context.directory.step if self.context.directory.step or optimizers() else -1
        before, self.counted = self.counted, max(self.deciders.allgather_object(own))
        return bool(self.counted != before or self.counted < 0)

    def _release_abandoned(self) -> None:
        """Collective. Releases the earlier models of this group that all its ranks have dropped.
        The garbage collector cannot do it, because closing a connection is collective."""
        earlier = [each for each in self._others() if each.layout == self.layout]
        earlier = [each for each in earlier if each.has_connection and self.has_connection]
        if not earlier:
            return
        if any(each.owner() is not None for each in earlier):
            gc.collect()  # FSDP2 models are in reference cycles
        dropped = self.deciders.allgather_object([e.owner() is None for e in earlier])
        for each, *flags in zip(earlier, *dropped):
            if all(flags):
                each.release()

    def release(self) -> None:
        """Frees the exchange, and its connection if it has one, which is collective."""
        self._free()
        if self.twin is not None:
            self.twin.release()
        if self.has_connection:
            for group in dict.fromkeys([self.group, self.deciders]):
                self.context.groups.disconnect(group)
        self.context.averages.remove(self)

    def report(self) -> None:
        self.meter.report(self.plan, is_filling=self.audit.steps < self.audit.filled)

    def finish(self) -> float:
        """Prints what is still unreported, and returns the logged share of the bytes, or 0."""
        if self.twin is None or self.choice.name == self.levels.plan.name:
            self.choice.flush()
        self.report()
        return self.meter.reported if self.plan.label else 0

    @property
    def may_encode_itself(self) -> bool:
        """Returns whether the owner may apply the settings of an encoding without an exchange: a
        reduce-scatter does, and the owners without a `source` (rules and lanes) may."""
        return self.scatters or not self.meter.source


def in_buckets(shards: Tensors) -> list[dict[str, torch.Tensor]]:
    """Returns the shards in groups of about PIECE_VALUES values."""
    buckets: dict[int, dict[str, torch.Tensor]] = {}
    ends = itertools.accumulate(map(torch.numel, shards.values()))
    for (name, shard), end in zip(shards.items(), ends):
        buckets.setdefault(end // PIECE_VALUES, {})[name] = shard
    return list(buckets.values())

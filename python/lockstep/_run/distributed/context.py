"""What a job's compressors, its sharding and its synchronisation rule share, and the notes on
whether they were applied."""

from __future__ import annotations

import contextlib
import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..._base.auto_compression import Choice
from ..._base.group import Group
from ..._base.kept.code import write_json
from ..._base.run_files import COMPRESSORS_FILE
from ..options import Options
from ..run_directory import RunDirectory
from .device_exchange import DeviceExchange
from .groups import Groups

NOISY = ("int4", "powersgd", "ef_sign", "sign_vote")  # these do not keep the zeros of a gradient
FOR_FSDP1 = "For FSDP1, switch to FSDP2, under Accelerate with `fsdp_version: 2`"


@dataclass
class Context:
    """What all models of a job share whose communication Lockstep changes."""

    options: Options
    groups: Groups
    directory: RunDirectory
    averages: list[Any] = field(default_factory=list)  # each Average of compression.py
    reduce_scatters: list[object] = field(default_factory=list)  # those that fsdp.py compresses
    reasons: set[str] = field(default_factory=set)  # those that warn_not_applied() has printed
    notes: set[str] = field(default_factory=set)  # those that note_once() has printed
    shards: bool = False  # fsdp.within_nodes has seen a call of fully_shard()
    choices: list[Choice] = field(default_factory=list)
    # What `auto` has selected, by a key that describes the exchange. Rank 0 writes it to a file.
    stored: dict[str, str] = field(default_factory=dict)

    @property
    def compresses(self) -> bool:
        return bool(self.options.compression.label) and len(self.groups.everyone) > 1

    def load_choices(self) -> None:
        """Collective. Reads what `auto` has selected earlier, unless the file is damaged."""
        if self.options.compression.name == "auto":
            with contextlib.suppress(OSError, ValueError, TypeError):
                text = Path(self.directory.path, COMPRESSORS_FILE).read_text()
                self.stored = dict(json.loads(text))
            self.stored = self.groups.world.broadcast_object(self.stored)

    def delete_choices(self) -> None:
        """Lets the next training in this directory choose again."""
        if self.stored and self.directory.rank == 0:
            Path(self.directory.path, COMPRESSORS_FILE).unlink(missing_ok=True)

    def choice(self, group: Group, exact_steps: int) -> Choice:
        """Returns the compressor of a new exchange. A resumed run keeps what `auto` has selected,
        if rank 0 is a member, and the members and the number of nodes are the same."""
        earlier = sum(each.group.parent_ranks == group.parent_ranks for each in self.choices)
        key = f"exchange {earlier} of ranks {group.parent_ranks} on {len(set(self.nodes()))} nodes"

        def announce(reason: str) -> None:
            self.note_once(reason)
            self.note_noise(choice.name)
            self.stored[key] = choice.name
            if self.directory.rank == 0:
                with contextlib.suppress(OSError):  # the next launch would only choose again
                    write_json(Path(self.directory.path, COMPRESSORS_FILE), self.stored)

        name = self.stored.get(key, self.options.compression.name)
        if key in self.stored:
            self.note_once(f"compress.name=auto keeps {name}, which an earlier launch has selected")
        choice = Choice(name, group, exact_steps, announce)
        self.choices.append(choice)
        return choice

    def note_noise(self, name: str) -> None:
        if name in NOISY:
            self.note_once(
                f"{name} can add noise to gradients that are zero. If the script masks them, as "
                "for pruning, also mask the weights in each step, or use int8"
            )

    def nodes(self) -> list[str]:
        """Returns the node of each rank, which is a simulated one under debug.link."""
        if not self.options.simulated_link:
            return self.groups.hosts
        return [str(rank // self.options.ranks_per_link) for rank in self.groups.everyone]

    def note_once(self, text: str) -> None:
        if text not in self.notes:
            self.notes.add(text)
            self.directory.note(text)

    def warn_once(self, text: str) -> None:
        self.note_once(f"warning: {text}")

    def warn_not_applied(self, reason: str) -> None:
        self.reasons.add(reason)
        self.warn_once(f"{self.options.compression.label} is not applied{reason}")

    def warn_if_unused(self) -> None:
        """Warns if no model has taken the compressor, or fsdp.within_nodes, and notes noise."""
        # Lockstep's DistributedOptimizer compresses too.
        is_used = self.averages or self.reduce_scatters or self.groups.own_loop
        if self.compresses and not (is_used or self.reasons):
            self.warn_not_applied(
                ": the script uses neither DistributedDataParallel nor FSDP2 on several ranks. "
                f"{FOR_FSDP1}. If the script all-reduces its gradients itself, leave that to "
                "DistributedDataParallel or lockstep.DistributedOptimizer"
            )
        if is_used:
            self.note_noise(self.options.compression.name)
        if self.options.shards_within_nodes and not self.shards:
            self.warn_once(
                "fsdp.within_nodes is not applied, because the script does not call "
                f"torch.distributed.fsdp.fully_shard(). {FOR_FSDP1}"
            )

    def is_applied(self) -> bool:
        """Returns whether a model has taken the compressor."""
        return self.compresses and bool(self.averages or self.reduce_scatters)

    def has_read(self, key: str) -> bool:
        """Returns whether code that bypasses the library has used this setting."""
        if not self.compresses or key in self.options.compression.unread:
            return False
        if any(isinstance(each.exchange, DeviceExchange) for each in self.averages):
            return True
        if key in ("compress.name", "compress.exact_steps"):  # the library gets their results
            return self.is_applied()
        return key.endswith((".rotate", ".rounding")) and bool(self.reduce_scatters)

    def has_warned_about(self, key: str) -> bool:
        """Returns whether a warning that compression is not applied already covers this setting."""
        return bool(self.reasons) and key.startswith("compress.")

"""The model file's data on several hosts, for trainer/external/torch_data.cpp.

Usually the hosts have copies, whose samples must be equal. With `dataset_is_shard = True`, each has
its own shard, and ranks whose samples are equal share one.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import time
from typing import Any

import torch

from ..._base.library import DATA, LockstepError
from ..._base.messages import listing, note
from ..recipe.script import Script
from .datasets import Datasets
from .samples import digest, label_of
from .signatures import KINDS, agree, blocks_of, leaves_of, repeatable_kinds, signatures_of
from .split import Split

DECLARATION = "dataset_is_shard"
COMPARING_S = 5  # rank 0 reads the samples of a split for at most this long
TRAIT_BLOCKS = 4  # of samples, which show whether shards differ in kind
TRAIT_PARTS = 16  # the channels or columns of a sample that get a mean of their own


def declares_shard(script: Script) -> bool:
    declared = getattr(script.module, DECLARATION, False)
    if not isinstance(declared, bool):
        raise LockstepError(f"`{DECLARATION}` is {declared!r}", "set it to True or False")
    return declared


def _traits_of(sample: Any) -> dict[str, Any]:
    """Returns the SampleTraits of data/loader/shard_kinds.h."""
    labels = [each for each in leaves_of(label_of(sample)) if isinstance(each, torch.Tensor)]
    label = -1
    if labels and labels[0].numel() and not labels[0].is_floating_point():
        label = int(labels[0].flatten()[labels[0].numel() // 2])
    values = []
    for leaf in leaves_of(sample):
        if isinstance(leaf, bytes) or leaf.is_complex() or leaf.numel() == 0:
            continue
        elements = leaf.double().flatten().nan_to_num(0, 0, 0)
        values += [float(elements.mean()), float(elements.square().mean().sqrt())]
        if leaf.ndim > 0 and leaf.is_floating_point() and len(leaf) <= TRAIT_PARTS:
            values += elements.view(len(leaf), -1).mean(1).tolist()
    return {"label": label, "values": values[: 4 * TRAIT_PARTS]}


class Hosts:
    """Each method answers one request, once the data is open."""

    def __init__(self, datasets: Datasets, trains: bool, facts: dict[str, Any]) -> None:
        """The sizes of the shards are added to `facts`, which the run directory stores."""
        self.datasets, self.trains, self.facts = datasets, trains, facts

    def _split(self, training: bool) -> Split:
        return self.datasets.used[training]

    def place(self) -> str:
        """Returns a text that is equal on ranks that see the same files."""
        parts: list[Any] = [socket.gethostname()]
        for path in "/proc/self/ns/mnt", ".":
            with contextlib.suppress(OSError):
                parts.append(os.stat(path).st_ino)
        return repr(parts)

    def _copied_splits(self) -> list[Split]:
        """Returns the splits that are compared. Streams have been compared by their beginning."""
        datasets = self.datasets
        splits = [datasets.used[True]] if self.trains else []
        if not (splits and datasets.evaluates_training):
            splits += datasets.sets
        return [split for split in splits if not split.streamed]

    def signatures(self) -> list[dict[str, Any]]:
        """On rank 0, returns the signatures of as many samples as there is time for."""
        found = []
        for split in self._copied_splits():
            size = len(split.dataset)
            end = time.monotonic() + COMPARING_S
            kinds: list[int] = []
            blocks = []
            # Training reports a sample that cannot be read. A sampler may also use other keys.
            with contextlib.suppress(LockstepError):
                kinds = repeatable_kinds(split)
                for indices in blocks_of(size):
                    blocks.append(signatures_of(split, indices))
                    if time.monotonic() > end:
                        break
            count = sum(map(len, blocks))
            if count < size:
                note(f"the hosts compare only {count:,} of the {size:,} samples of {split.title}")
            if blocks and len(kinds) < len(KINDS):
                note(f"the hosts cannot compare all parts of the samples of {split.title}")
            found.append({"size": size, "kinds": kinds, "blocks": blocks})
        return found

    def compare(self, splits: list[dict[str, Any]], host: str) -> None:
        """Raises unless this rank has the samples whose signatures() rank 0 on `host` has sent."""
        hint = (
            "copy the current data to every host; if each has its own shard, set "
            f"`{DECLARATION} = True` in the file"
        )
        for split, first in zip(self._copied_splits(), splits):
            problem = f"the samples of {split.title} differ between this host and {host} (rank 0)"
            size = len(split.dataset)
            if size != first["size"]:
                raise LockstepError(f"{problem}: it has {size}, not {first['size']}", hint, DATA)
            for indices, block in zip(blocks_of(size), first["blocks"]):
                for index, own, theirs in zip(indices, signatures_of(split, indices), block):
                    if not agree(theirs, own, first["kinds"]):
                        hint += "; if the difference is intended, set model.torch.check to false"
                        raise LockstepError(f"{problem}, such as sample {index}", hint, DATA)

    def declared_shards(self) -> list[bool]:
        """Returns `training` for each split to join, which is none without the declaration."""
        datasets = self.datasets
        if not declares_shard(self.datasets.script):
            return []
        obstacles = {
            "a stream": any(split.streamed for split in datasets.used.values()),
            "a DataLoader or sampler() for training": datasets.order is not None,
            "several evaluation sets": len(datasets.sets) > 1,
        }
        for obstacle, applies in obstacles.items():
            if applies:
                hint = "return one map-style dataset for each split, which Lockstep then shuffles"
                raise LockstepError(f"`{DECLARATION}` does not support {obstacle}", hint)
        return [True, False] if datasets.needs_training else [False]

    def identity(self, training: bool) -> str:
        """Returns a text that is equal on the ranks that have the same shard of a split."""
        split = self._split(training)
        kinds = repeatable_kinds(split)
        signatures = signatures_of(split, next(blocks_of(len(split.dataset))))
        content = [[signature[kind][0] for kind in kinds] for signature in signatures]
        # What is repeatable may be too little to tell the shards of two hosts apart.
        place = self.place() if len(kinds) < len(KINDS) else ""
        return digest([len(split.dataset), content, place])

    def describe(self, training: bool) -> dict[str, Any]:
        """Returns what join() needs to know of this rank's shard."""
        task = self.datasets.script.task
        samples = len(self._split(training).dataset)
        return {"samples": samples, "classes": task.classes, "names": task.class_names}

    def join(self, training: bool, shards: list[dict[str, Any]]) -> None:
        """Adopts the classes of all shards, and raises if the run has had more samples."""
        split, task = self._split(training), self.datasets.script.task
        for shard in shards:
            if shard["names"] != task.class_names:
                names = sorted(set(shard["names"]) ^ set(task.class_names)) or task.class_names
                message = (
                    f"the hosts number the classes of their shards differently: {listing(names)}"
                )
                raise LockstepError(message, "give the dataset of every host all classes", DATA)
        task.classes = max(shard["classes"] for shard in shards)
        sizes = [shard["samples"] for shard in shards]
        self._compare_with_record(split, sizes)
        if len(sizes) > 1:
            self.facts.setdefault("shards", {})[split.name] = sizes
            note(f"{split.title} has {sum(sizes):,} samples in {len(sizes)} shards")

    def _compare_with_record(self, split: Split, sizes: list[int]) -> None:
        earlier = self.datasets.recorded.get("shards", {}).get(split.name, sizes)
        if sum(sizes) < sum(earlier):
            message = (
                f"{split.title} had {sum(earlier)} samples in the {len(earlier)} shards of this "
                f"run, but has only {sum(sizes)} here"
            )
            hint = "use all hosts; to evaluate, copy the run's checkpoints to each of them"
            raise LockstepError(message, hint, DATA)
        if split.training and sizes != earlier:
            note("the hosts have changed, so the current epoch may repeat or skip samples")

    def traits(self) -> list[dict[str, Any]]:
        """Returns the traits of some training samples from all over this rank's shard."""
        split = self._split(True)
        blocks = itertools.islice(blocks_of(len(split.dataset)), TRAIT_BLOCKS)
        return [_traits_of(sample) for indices in blocks for sample in split.inspect(indices)]

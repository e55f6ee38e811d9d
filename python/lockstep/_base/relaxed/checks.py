"""Checks what a rule assumes about a script, on *fingerprints*: a few values of each parameter and
its norm, which stay on its device until the next synchronisation point.

1. A step starts from the parameter. An optimizer that returns to the weights from before a
   synchronisation has a copy that optimizers.py has not found.
2. Only steps change the weights. An *edit* of a step's size, such as clipping, counts as part of
   the step. A larger one is a *jump*, which outer momentum must not repeat. Weights that only some
   ranks have *replaced*, as by a moving average, are not averaged.
3. A step uses only its group's gradients. So the optimizer calls no collective, and no rank takes
   the result of another's step.
4. Every parameter with a local gradient is synchronised. So it may change only if an optimizer has
   made a step on it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import torch

from ..drift import ELEMENTS, ROUNDING, checksums, elements_of, real
from ..messages import listing
from ..torch_private import foreach_norm

JUMP = 2  # steps; a projection moves the weights back by at most one
STEP_SIZE_DECAY = 0.9  # remembers the step of each optimizer of an iteration
REPLACED = 0.9  # a share of the values; clipping or a mask changes fewer
FEWEST_VALUES = 8  # clipping can change all values of a smaller tensor, or make them equal


class Findings(NamedTuple):
    """What one rank has observed. It is equal on all ranks of an ordinary script."""

    violation: str
    has_jumped: bool
    has_pruned: bool
    edits_in_steps: bool  # the script has trained on from an edit
    changed_share: Mapping[str, float]  # of each fingerprint, by the script since the last step


class Checks:
    """The fingerprints of the parameters that a rule follows."""

    def __init__(self) -> None:
        self.parameters: Mapping[str, torch.Tensor] = {}
        nothing = torch.zeros((), device="cpu")
        self.start = self.seen = nothing[None]  # before the last step, and at the last look
        # The result of the last step, and what each synchronisation since has made of it.
        self.expected = [self.seen]
        self.shift = nothing  # the part of a synchronisation that no step has built on yet
        self.step_size = self.largest_edit = nothing
        self.largest_step = nothing  # of those that could not have undone anything
        self.has_jumped = self.has_returned = nothing > 0
        self.scales = nothing  # so that a change moves a norm no further than it moves the samples
        self.communicating = ""  # the class of an optimizer that has called a collective
        self.hashes: dict[str, tuple[int, int]] = {}  # of each fingerprint, before and after edits
        self.unstepped: dict[str, tuple[torch.Tensor, list[int]]] = {}  # with their checksums

    def fingerprint(self) -> torch.Tensor:
        """Returns all sampled values and then all norms, on the device on which training began."""
        tensors = {name: real(each) for name, each in self.parameters.items()}
        if not tensors:
            return self.seen
        device = self.scales.device
        norms = torch.stack([each.to(device) for each in foreach_norm(tensors, precise=True)])
        samples = [elements_of(each).to(device) for each in tensors.values()]
        return torch.cat([*samples, norms * self.scales]).float()

    def _changes(self, now: torch.Tensor, earlier: torch.Tensor) -> torch.Tensor:
        """Returns the sign of each change between two fingerprints. Only the norms, which come
        last, have a tolerance, because another device or type may round them differently."""
        tolerance = ROUNDING * now
        tolerance[: -len(self.parameters)] = 0
        return (now - earlier).sign() * ((now - earlier).abs() > tolerance)

    def before_step(self, parameters: Mapping[str, torch.Tensor]) -> None:
        """Looks for a jump since the last step. `parameters` are all that the rule follows."""
        if self.parameters:
            self.start = self.fingerprint()
            # A script that restores weights may discard an average. That is not an edit.
            edit = torch.stack([(self.start - each).norm() for each in self.expected]).min()
            size = self.step_size
            if len(self.expected) > 1:
                shift = self.expected[-1] - self.expected[0]
                self.shift = shift * (self.start != self.expected[0])
                # A script that clips its weights also clips the result of an outer step.
                size = size + shift.norm() * (self.largest_edit > 0)
            self.has_jumped = self.has_jumped | (edit > JUMP * size)
            self.largest_edit = edit.maximum(self.largest_edit)
        if parameters.keys() != self.parameters.keys():
            device = (self.scales if self.parameters else next(iter(parameters.values()))).device
            self.parameters = parameters
            scales = [min(ELEMENTS / real(each).numel(), 1) ** 0.5 for each in parameters.values()]
            self.scales = torch.tensor(scales, device=device)
            self.start = self.fingerprint()
            self.shift = torch.zeros_like(self.start)
        self.seen, self.expected = self.start, [self.start]
        self._release_followed()

    def after_step(self, may_have_copies: bool) -> None:
        """Measures the step, and looks whether it has undone the last synchronisation."""
        self.seen = self.fingerprint()
        self.expected = [self.seen]
        self._release_followed()
        step = self.seen - self.start
        size, undone = step.norm(), self.shift * (step != 0)
        self.step_size = size.maximum(STEP_SIZE_DECAY * self.step_size)
        if may_have_copies:
            # A group's own data also pulls it back, but by a step of the usual size.
            self.largest_step = self.largest_step.maximum(size * (undone.norm() == 0))
            is_return = ((step + undone).norm() < size / 2) & (size > JUMP * self.largest_step)
            self.has_returned = self.has_returned | is_return
            self.shift = self.shift - undone

    def after_synchronisation(self, before: torch.Tensor) -> None:
        """Records that the rule itself has changed the fingerprints, which were `before`."""
        self.seen = self.fingerprint()
        edits = torch.stack([before - each for each in self.expected])
        self.expected.append(self.seen - edits.index_select(0, edits.norm(dim=1).argmin())[0])
        del self.expected[1:-3]
        self._release_followed()

    def _release_followed(self) -> None:
        for name in self.unstepped.keys() & self.parameters.keys():
            del self.unstepped[name]

    def is_edited(self) -> bool:
        """Returns whether the script has changed the weights since the last step or average."""
        return bool(self._changes(self.fingerprint(), self.seen).abs().gt(0).any())

    def watch(self, parameters: Mapping[str, torch.Tensor]) -> None:
        """Requires that these parameters do not change, until the rule follows them in a step."""
        new = {name: each for name, each in parameters.items() if name not in self.unstepped}
        self.unstepped.update(zip(new, zip(new.values(), checksums(new.values()))))

    def _changed_without_step(self) -> list[str]:
        sums = checksums(parameter for parameter, _ in self.unstepped.values())
        return [name for name, now in zip(self.unstepped, sums) if now != self.unstepped[name][1]]

    def findings(self, is_training: bool, follows_step: bool) -> Findings:
        """Returns the results of the checks. It waits for a GPU."""
        violation = ""
        if self.communicating:
            violation = f"the optimizer {self.communicating} communicates with other ranks"
        elif self.has_returned:
            violation = "the optimizer undoes each synchronisation with its own copy of the weights"
        elif is_training and (names := self._changed_without_step()):
            violation = f"the script updates {listing(names)} without a step of torch.optim"
        shares, self.hashes, has_pruned = {}, {}, False
        if self.parameters and not follows_step:
            sizes = [min(ELEMENTS, real(each).numel()) for each in self.parameters.values()]
            expected, current = torch.stack(self.expected).cpu(), self.fingerprint().cpu()
            norms = self._changes(current, expected)[:, sum(sizes) :].T
            samples = (each[..., : sum(sizes)].split(sizes, -1) for each in (expected, current))
            for name, norm, own, now in zip(self.parameters, norms, *samples):
                if len(now) >= FEWEST_VALUES:
                    share = (now - own).abs().gt(0).float().mean(1)
                    # A change of the norm alone is one between the samples, as in a few rows.
                    shares[name] = float(share.maximum(norm.abs().gt(0) / ELEMENTS).min())
                    is_pruned = ((now == 0) & (own != 0)).any(1) | ((norm < 0) & (share == 0))
                    has_pruned |= bool(is_pruned.all())
                    self.hashes[name] = hash(tuple(own[-1].tolist())), hash(tuple(now.tolist()))
        edits = not follows_step and bool(self.largest_edit > 0)
        return Findings(violation, bool(self.has_jumped), has_pruned, edits, shares)


def copying(everyone: Sequence[Mapping[str, tuple[int, int]]]) -> str:
    """Returns a violation if all ranks' hashes show that they have taken the step of one."""
    taken = []
    for name in everyone[0]:
        then, now = map(set, zip(*(each.get(name, (0, 0)) for each in everyone)))
        if len(now) == 1 and now < then:
            taken.append(name)
    return f"the script copies {listing(taken)} from one rank to the others" if taken else ""


def would_spoil_edits(everyone: Sequence[Findings]) -> bool:
    """Returns whether an average would mix replaced weights with others, or blur a final edit:
    pruning, or one that only some ranks have made."""
    shares = [item for each in everyone for item in each.changed_share.items()]
    replaced = {name for name, share in shares if share > REPLACED}
    if replaced or any(each.edits_in_steps for each in everyone):
        return any(name in replaced and share < REPLACED / 2 for name, share in shares)
    is_edited = {any(each.changed_share.values()) for each in everyone}
    return len(is_edited) > 1 or any(each.has_pruned for each in everyone)

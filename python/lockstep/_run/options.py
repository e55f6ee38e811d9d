"""Reads the options that cli/run.cpp has checked and passed as JSON."""

from __future__ import annotations

import json
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .._base.compression_plan import CompressionPlan
from .._base.settings import VARIABLE, without

SELECTING_A_RULE = "preset", "sync.name=", "sync="


@dataclass(frozen=True)
class Options:
    """The command line of `lockstep run`, or the value of the variable LOCKSTEP."""

    # These follow from the settings; see cli/run_settings.cpp.
    settings: dict[str, str]  # the values of --set, with those of a preset in its place
    inherited: str  # the value of LOCKSTEP for the ranks that the script may start itself
    shards_within_nodes: bool
    gradient_lines: list[str]  # collectives.gradients
    lossless: str  # collectives.lossless: "auto", "true", or empty
    compression: CompressionPlan
    simulated_link: str  # describes debug.link; empty: none
    ranks_per_link: int
    deadline_s: float
    memory_gib: float
    memory_stop: bool
    sets_memory_stop: bool  # the user has set run.memory_stop
    on_nonfinite: str
    tensorboard: bool
    rule_setting: str  # the last --set that selects a rule or a preset, as the user has typed it
    preset_note: str  # the note on a preset that can cost accuracy; may be empty

    name: str  # the script's name
    command: list[str]  # SCRIPT ARGS, or -m MODULE ARGS
    is_attached: bool = False  # another launcher has started the rank; see attached/

    # A rank that attaches has the defaults of these.
    run_directory: str = ""  # empty: create a new directory
    steps: int = 0  # 0: no limit
    cpu_backend: str = "gloo"  # empty: choose one
    checkpoints: str = ""  # a directory or a pattern; empty: the run directory
    on_restart: list[str] = field(default_factory=list)  # arguments to add if there is a checkpoint
    start_from: str = ""  # a checkpoint, "scratch", or empty
    stage: str = ""  # the data to copy to each node; may be empty
    stage_python: bool = False
    measures: bool = True  # the patches that only measure are installed
    suggestion: str = ""  # a value for --on-restart, if the script is recognised
    hides_cuda: bool = False  # cli/run.cpp has set UCX_MODULES to keep MPI from starting CUDA
    accelerator: bool = False  # this node may have a GPU or another accelerator
    trial_seed: int = -1  # the seed of a launch of a study that trains; otherwise negative
    redirect_library: str = ""  # its path, for such a launch
    uses_store: bool = True  # the ranks meet through PyTorch's store instead of MPI; see hosts/
    agent: dict[str, Any] | None = None  # set if this process starts such ranks

    @staticmethod
    def parse(text: str, command: list[str]) -> Options:
        first = 2 if command[:1] == ["-m"] else 1  # the script's first argument
        if command[first : first + 1] == ["--"]:  # torchrun drops it
            command = command[:first] + command[first + 1 :]
        return Options._of(json.loads(text), command)

    @staticmethod
    def of_attached_rank(fields: dict[str, Any]) -> Options:
        """Returns the options of this process, given those of its settings."""
        script = Path(sys.argv[0])
        name = script.parent.name if script.name == "__main__.py" else script.stem
        name = re.sub(r"[^\w.-]", "", name, flags=re.ASCII).strip(".-") or "script"
        return Options._of({**fields, "name": name, "is_attached": True}, list(sys.argv))

    @staticmethod
    def _of(fields: dict[str, Any], command: list[str]) -> Options:
        typed = [each for each in fields.pop("typed") if each.startswith(SELECTING_A_RULE)]
        fields["rule_setting"] = typed[-1] if typed else ""
        fields["settings"] = dict(each.split("=", 1) for each in fields["settings"])
        fields["compression"] = CompressionPlan(**fields["compression"])
        usual = "auto" if fields["compression"].levels else ""
        meanings = {"default": usual, "auto": "auto", "true": "true", "false": ""}
        fields["lossless"] = meanings[fields["lossless"]]
        fields["sets_memory_stop"] = "run.memory_stop" in fields["settings"]
        # These settings have their own fields. The remaining ones configure the collectives.
        for own in "run.sinks", "run.on_nonfinite", "run.memory_gib", "run.memory_stop":
            fields["settings"].pop(own, None)
        return Options(**fields, command=command)

    def as_typed(self, setting: str) -> str:
        """Returns how the user of this run would give a setting, for advice."""
        return f"{setting} in {VARIABLE}" if self.is_attached else f"--set {setting}"

    @property
    def is_trial(self) -> bool:
        """Returns whether this is a launch of a study that trains; see startup/trial.py."""
        return self.trial_seed >= 0

    @property
    def loop_settings(self) -> dict[str, str]:
        """Returns the settings that also apply to a DistributedOptimizer."""
        return without("collectives", without("fsdp", self.settings))

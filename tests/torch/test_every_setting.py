"""Each setting, with a value other than its default, is read, rejected or reported on each route.

A report must be true: the run ends with the weights that it has without the setting.
"""

import json
import re
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import numpy
import pytest
import torch
from conftest import PROGRAM, launch
from every_setting import all_settings, noted_keys
from harness import overrides
from scripted import DDP_SCRIPT

SETTINGS = all_settings()
CONFIG = """
model: {name: mlp, mlp: {hidden: [40]}, cnn: {channels: [4]}}
data: {files: [noise.h5]}
batch: {global: 12}
train: {steps: 6}
optimizer: {sgd: {momentum: 0.5}}
"""
# The keys that a run reads, although they leave its weights as they are.
WITHOUT_EFFECT_ON_WEIGHTS = """
""".split()


class BuiltIn:
    """Trains a small built-in model on two ranks."""

    def __init__(self, path):
        self.path, self.runs, self.log = path, 0, ""
        (path / "config.yaml").write_text(CONFIG)
        sizes = overrides(["side=8", "channels=1", "classes=3", "train=48", "test=12"])
        launch([PROGRAM, "data", "generate", "noise", "--output", "noise.h5", *sizes], path)

    def train(self, settings):
        """Returns the summary, or None if the settings are rejected."""
        self.runs += 1
        run = self.path / f"run{self.runs}"
        command = [PROGRAM, "train", "config.yaml", "--run-dir", run, *overrides(settings)]
        self.log = launch(command, self.path, ranks=2, status=None)
        if re.search(r"lockstep: (config|data|checkpoint|device) error", self.log):
            return None
        assert (run / "summary.json").exists(), self.log
        return json.loads((run / "summary.json").read_text())


@pytest.fixture(scope="module")
def built_in(tmp_path_factory):
    return BuiltIn(tmp_path_factory.mktemp("settings"))

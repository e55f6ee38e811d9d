"""Each setting, with a value other than its default, is read, rejected or reported on each route.

A report must be true: the run ends with the weights that it has without the setting.
"""

import ctypes
import functools
import json
import re
import shutil
import sys
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
from conftest import DEVICE, PROGRAM, launch
from every_setting import all_settings, noted_keys
from harness import overrides
from scripted import DDP_SCRIPT

SETTINGS = all_settings()
CONFIG = """
model: {name: mlp, mlp: {hidden: [40]}}
data: {files: [noise.h5]}
batch: {global: 12}
train: {steps: 6}
optimizer: {sgd: {momentum: 0.5}}
"""
if DEVICE == "cuda":  # tuning selects other kernels in each run
    CONFIG += "device: {cuda: {share: true, tune: false}}"
# The keys that a run reads, although they leave its weights as they are.
WITHOUT_EFFECT_ON_WEIGHTS = """
run.* checkpoint.* eval.* exchange.* allreduce.* device.* debug.* train.ema train.on_nonfinite
train.max_skips model.recompute optimizer.shard data.threads data.cache_mb data.class_names
""".split()
# Those that would change them only with other data, other values, or more steps.
WITHOUT_EFFECT_HERE = """
data.generate data.ignore_label data.layout data.normalise data.missing data.unwritten
data.grid_mismatch data.statistics data.tail loss.*.ignore_index optimizer.decays
optimizer.sgd.decoupled optimizer.lars.epsilon rate.warmup_steps rate_shape.plateau.*
compress.powersgd.rank compress.dgc.* sync.*.*
""".split()


class BuiltIn:
    """Trains a small built-in model on two ranks."""

    def __init__(self, path):
        self.path, self.runs, self.log = path, 0, ""
        self.plain = functools.cache(self.train)
        (path / "config.yaml").write_text(CONFIG)
        sizes = "--side=8", "--channels=1", "--classes=3", "--train=48", "--test=12"
        launch([PROGRAM, "data", "generate", "noise_images", "--output=noise.h5", *sizes], path)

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


def hash_of(summary):
    return summary["parameter_hash"]


# The other models need data of their own, or take long to build.
@pytest.mark.parametrize(
    "key", [key for key in SETTINGS if not re.match(r"model\.(?!mlp|cnn|recompute)", key)]
)
def test_a_setting_alone_changes_the_weights_or_is_rejected_or_reported(built_in, key):
    kind, *rest = key.split(".")
    selection = (f"{kind}.name={rest[0]}",) if len(rest) == 2 else ()
    if key.startswith("model.cnn."):
        selection += ("model.cnn.channels=[4]",)
    plain = built_in.plain(selection)
    summary = plain and built_in.train([*selection, f"{key}={SETTINGS[key]}"])
    if summary is None:
        return
    is_noted = key in noted_keys(built_in.log)
    assert is_noted == (key in summary.get("unused_settings", [])), "it was read after step 1"
    is_equal = hash_of(summary) == hash_of(plain)
    is_known = any(
        fnmatchcase(key, each) for each in WITHOUT_EFFECT_ON_WEIGHTS + WITHOUT_EFFECT_HERE
    )
    assert is_equal if is_noted else is_known or not is_equal, built_in.log


def assert_reports_are_true(run, keys, reported, used):
    """`run` returns the weights and the log of a run with some of SETTINGS."""
    weights, log = run([f"{key}={SETTINGS[key]}" for key in keys])
    noted = noted_keys(log)
    assert noted >= set(reported) and not noted & set(used), log
    again, log = run([f"{key}={SETTINGS[key]}" for key in keys if key not in noted])
    assert again == weights and noted_keys(log) <= noted, log


# Each of these is rejected by a run with all the others, or needs a file or a GPU.
APART = (
    """
batch.per_rank train.epochs train.precision train.gradients train.reproducible train.until
run.noise_scale run.sinks data.files data.split data.stage_in data.input data.target data.classes
data.first_label data.boxes data.labelled_fraction data.labelled_count data.unlabelled data.*_axes
data.shape data.crop_size data.downsample data.sharding data.lead eval.files eval.split init.weights
eval.every_epochs data.scatter
loss.*.class_weights debug.ranks_per_node debug.unsent_from batch.balance
""".split()
    + ["device.*", "transport.*.gpu_messages"] * (DEVICE == "cuda")
)
TRAINING = [key for key in SETTINGS if not any(fnmatchcase(key, each) for each in APART)]
UNUSED_IN_TRAINING = "sync.period", "run.on_nonfinite", "slurm.nodes", "optimizer.lamb.beta1"


def test_built_in_model_with_all_settings_at_once(built_in):
    def run(settings):
        summary = built_in.train(settings)
        assert summary, built_in.log
        return hash_of(summary), built_in.log

    assert_reports_are_true(run, TRAINING, UNUSED_IN_TRAINING, ["rate.peak", "debug.link"])


def test_model_file_with_all_settings_at_once(project):
    runs = iter(range(2))

    def run(settings):
        return hash_of(project.train(*settings, run=f"run{next(runs)}", ranks=2)), project.log

    # This file has its own dataset and no blocks, so it rejects the settings of both.
    keys = [key for key in TRAINING if not key.startswith(("data.", "model.", "eval.views"))]
    assert_reports_are_true(run, keys, UNUSED_IN_TRAINING, ["rate.peak", "debug.link"])


OF_LOOPS = "allreduce.", "compress.", "exchange.", "transport.", "debug.link"
LOOP_KEYS = [key for key in SETTINGS if key.startswith(OF_LOOPS)]


def test_script_with_all_its_settings_at_once(scripts):
    scripts.write(
        DDP_SCRIPT, "for _ in range(4): step()", "print('sum', net[0].weight.sum().item())"
    )

    def run(settings):
        shutil.rmtree(scripts.path / "run", ignore_errors=True)
        log = scripts.run("-n", 2, *overrides(settings))
        assert noted_keys(log) <= set(scripts.read("summary.json").get("unused_settings", []))
        return re.search(r"sum (-?\d+\.\d{6})", log)[1], log

    unused = "compress.sample_every", "compress.int8.rotate", "transport.auto.min_ctas"
    assert_reports_are_true(run, LOOP_KEYS, unused, ["debug.link", "compress.min_elements"])
    assert scripts.read("summary.json")["simulated_link"] == "10Gbit,5us with 1 rank per node"
    for command in "report", "watch":
        assert "simulated link" in launch([PROGRAM, command, "run"], scripts.path)
    scripts.run(
        "-n", 2, "--cpu-backend=gloo", *overrides(["allreduce.name=tree", "exchange.overlap=false"])
    )
    assert noted_keys(scripts.log) == {"allreduce.name", "exchange.overlap"}


def test_c_api_with_all_its_settings_at_once(tmp_path):
    def run(settings):
        program = Path(__file__).with_name("exchange_ranks.py")
        command = [sys.executable, program, PROGRAM.parent / "lib/liblockstep.so", 4096, 2]
        log = launch([*command, *settings], tmp_path, ranks=2)
        assert "compress.rules sends 50 % of the bytes" in log
        return (tmp_path / "sums.0.npy").read_bytes(), log

    unused = "compress.sample_every", "allreduce.ring.segment"
    assert_reports_are_true(run, LOOP_KEYS, unused, ["debug.link", "compress.bf16.feedback"])


def test_loops_reject_all_other_settings(tmp_path):
    library = ctypes.CDLL(str(PROGRAM.parent / "lib/liblockstep.so"))
    answer = ctypes.c_char_p()
    for key, value in SETTINGS.items():
        settings = (ctypes.c_char_p * 2)(f"{key}={value}".encode())
        status = library.lockstep_private_unused_settings(settings, ctypes.byref(answer))
        assert (status == 0) == (
            key in LOOP_KEYS or key in ("run.deadline_s", "debug.ranks_per_node")
        ), key


def test_a_sweep_over_an_idle_setting_is_rejected(built_in):
    study = [PROGRAM, "scale", "config.yaml", "-n", "2", "--repeat=1", "--steps=30"]
    log = launch([*study, "--output=a", "--sweep=sync.period=2,8"], built_in.path, status=2)
    assert "the sweep over sync.period would compare equal runs" in log and "round 1" not in log
    log = launch([*study, "--output=b", "--sweep=data.context=8,9"], built_in.path, status=2)
    assert "the sweep over data.context" in log and not (built_in.path / "b/report.html").exists()
    array = [PROGRAM, "slurm", "config.yaml", "--run-dir=c", "--array=sync.period=2,8"]
    assert "the sweep over sync.period" in launch(array, built_in.path, status=2)
    assert "#SBATCH" in launch([*array, "--array=sync.name=bulk,local_sgd"], built_in.path)


def test_a_sweep_is_accepted_if_only_the_real_run_uses_its_setting(built_in):
    array = [PROGRAM, "slurm", "config.yaml", "--run-dir=d"]
    assert "#SBATCH" in launch([*array, "--array=allreduce.shared.one_shot=0,8192"], built_in.path)
    study = [PROGRAM, "scale", "config.yaml", "-n", "2", "--repeat=1", "--steps=30", "--seeds=1"]
    target = overrides(
        ["train.until.accuracy=0.01", "eval.every_steps=3", "rate_shape.name=cosine"]
    )
    launch([*study, *target, "--output=e", "--sweep=rate_shape.cosine.final=0,0.1"], built_in.path)

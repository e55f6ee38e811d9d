"""Checks a build against the files and programs of earlier releases. README.md describes them."""

from __future__ import annotations

import argparse
import csv
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
TOLERANCE = 1e-3  # of losses, which other processors and libraries round differently
# This table maps oneDNN's name of an instruction set to the kinds of CPU that have the set.
VECTOR_SETS = {"AVX2": ("AVX2", "AVX-512"), "AVX512_CORE": ("AVX-512",)}
arguments = argparse.Namespace()


def build_details(version: str) -> dict[str, str]:
    return dict(re.findall(r"^  (\S+) +(.*)$", version, re.MULTILINE))


def names_in(help_text: str) -> set[str]:
    """The options, commands, importers, generators and recipes that a help text lists."""
    options = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", help_text, re.MULTILINE)
    names = {name for pair in options for name in pair if name}
    if "usage: lockstep" in help_text:
        names.update(re.findall(r"^(?: {2}| {9})([a-z]\w+) ", help_text, re.MULTILINE))
    for recipes in re.findall(r"^bundled (?:recipes|configs): (.*)$", help_text, re.MULTILINE):
        names.update(recipes.split(", "))
    return names


class Release(unittest.TestCase):
    """Each test works in its own copy of the files of one release."""

    commit = "c98c6eed"
    # oneDNN is limited to the instruction set of the recording, so that a newer CPU computes the
    # same bits.
    vector_set = "AVX2"
    settings: tuple[str, ...] = ()
    directory = ""

    def setUp(self) -> None:
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.stored = Path(arguments.build, "releases", self.commit)
        self.work = Path(shutil.copytree(self.stored / self.directory, Path(scratch.name, "work")))

    def execute(self, *command: str | Path, ranks: int = 1, **variables: str) -> str:
        launcher = [arguments.mpiexec, "--bind-to", "none", "-n", str(ranks)] if ranks > 1 else []
        environment = {
            **os.environ,
            "ONEDNN_MAX_CPU_ISA": self.vector_set,
            "CUDA_VISIBLE_DEVICES": "-1",
            **variables,
        }
        done = subprocess.run(
            [*launcher, *command], cwd=self.work, env=environment, capture_output=True, text=True
        )
        self.assertEqual(done.returncode, 0, f"{command} failed:\n{done.stdout}{done.stderr}")
        return done.stdout

    def lockstep(self, *words: str, ranks: int = 1) -> str:
        return self.execute(arguments.program, *words, ranks=ranks)

    def summary(self, run: str) -> Any:
        return json.loads((self.work / run / "summary.json").read_text())

    def expected(self, name: str) -> list[str]:
        rows = [line.split() for line in (self.work / "expected.txt").read_text().splitlines()]
        return next(row[1:] for row in rows if row[0] == name)

    def assert_close(self, got: float | str, expected: float | str) -> None:
        self.assertAlmostEqual(
            float(got), float(expected), delta=TOLERANCE * max(1, abs(float(expected)))
        )

    def same_arithmetic(self, run: str) -> bool:
        """Whether this build on this CPU must reproduce the release's bits in this run."""
        now = build_details(self.lockstep("--version"))
        then = build_details((self.stored / "version.txt").read_text())
        # In the convolutions' sums of two products, the compiler chooses which one it fuses.
        has_convolutions = "name: cnn" in (self.work / run / "config.yaml").read_text()
        keys = ["MPI", "oneDNN", "compiler"] if has_convolutions else ["MPI", "oneDNN"]
        same_libraries = all(now[key] == then[key] for key in keys)
        return (
            arguments.build_type == "Release"
            and same_libraries
            and now["CPU"] in VECTOR_SETS[self.vector_set]
        )

    def assert_hash(self, got: str, expected: str, run: str) -> None:
        exact = self.same_arithmetic(run)
        print(
            f"{self.commit} {run}: comparing "
            f"{'the hash and the losses' if exact else 'only the losses'}"
        )
        if exact:
            self.assertEqual(got, expected, "the parameter hash differs")

    def resume(self, run: str) -> Any:
        """Uses the run's resolved config, so every setting of the release must still be
        accepted."""
        settings = [f"--set={setting}" for setting in ("train.steps=12", *self.settings)]
        command = ["train", f"{run}/config.yaml", "--run-dir", run, "--resume", *settings]
        self.lockstep(*command, ranks=self.summary(run)["ranks"])
        self.assert_resumed(run)
        return self.summary(run)

    def assert_resumed(self, run: str) -> None:
        """A run that started again from step 0 could reach the same result."""
        launch = json.loads((self.work / run / "launches.jsonl").read_text().splitlines()[-1])
        self.assertEqual((launch["first_step"], launch["last_step"]), (6, 12))

    def check_run(self, run: str) -> None:
        parameter_hash, train_loss, eval_loss = self.expected(run)
        summary = self.resume(run)
        self.assert_close(summary["final_train_loss"], train_loss)
        self.assert_close(summary["eval"]["loss"], eval_loss)
        self.assert_hash(summary["parameter_hash"], parameter_hash, run)

    def check_help(self) -> None:
        sections = [
            "",
            *re.split(r"^## (.*)\n", (self.work / "help.txt").read_text(), flags=re.MULTILINE),
        ]
        for command, text in zip(sections[::2], sections[1::2]):
            listed = names_in(text)
            self.assertTrue(listed, command)
            missing = listed - names_in(self.lockstep(*command.split(), "--help"))
            self.assertFalse(missing, f"removed from `lockstep {command}`")


class Release_bb44092(Release):
    commit, vector_set = "bb44092", "AVX512_CORE"
    # This release had only direct convolutions.
    settings: tuple[str, ...] = ("device.auto.winograd=false",)

    def test_runs_resume(self) -> None:
        runs = sorted(path.parents[1].name for path in self.work.glob("*/checkpoints/step-6"))
        self.assertIn("sgd", runs)
        for run in runs:
            with self.subTest(run):
                self.check_run(run)

    def test_datasets_are_described(self) -> None:
        self.assertIn("train", self.lockstep("data", "info", "weather.h5", "text.h5"))

    def test_exported_weights_give_the_stored_loss(self) -> None:
        for weights in "sgd.safetensors", "sgd.h5":
            output = self.lockstep("eval", "sgd/config.yaml", "--weights", weights)
            self.assert_close(
                re.findall(r"loss ([\d.]+)", output)[-1], self.summary("sgd")["eval"]["loss"]
            )

    def test_commands_and_options_remain(self) -> None:
        self.check_help()


class Release_36d80bb(Release_bb44092):
    commit, settings = "36d80bb", ()

    def test_predictions_of_a_table_are_the_same(self) -> None:
        self.lockstep("predict", "table_run", "table.csv", "--output", "now.csv")
        texts = [(self.work / file).read_text() for file in ("now.csv", "table_answers.csv")]
        now, then = (list(csv.reader(text.splitlines())) for text in texts)
        self.assertEqual([row[:3] for row in now], [row[:3] for row in then])
        for got, expected in zip(now[1:], then[1:]):
            self.assert_close(got[3], expected[3])

    def test_reports_are_written(self) -> None:
        for stored in "study", "table_run":
            self.lockstep("report", stored, "--output", f"{stored}.html")
            self.assertIn("<svg", (self.work / f"{stored}.html").read_text())


class Release_c98c6eed(Release_36d80bb):
    commit, vector_set = "c98c6eed", "AVX2"


class Release_92be6e0c(Release_c98c6eed):
    commit = "92be6e0c"


class Release_1a2e608a(Release):
    """Tests release 1a2e608a, of which only the formats that were new in it are stored."""

    commit = "1a2e608a"

    def test_commands_and_options_remain(self) -> None:
        self.check_help()

    def test_status_of_a_script_is_shown(self) -> None:
        self.assertRegex(
            self.lockstep("watch", "--once", "script_run"),
            r"(?s)Loss +0\.006269.*Verdict +communication",
        )
        self.lockstep("report", "script_run")
        self.assertIn("<svg", (self.work / "script_run/report.html").read_text())


class Programs(Release):
    directory = "programs"

    def test_c_program(self) -> None:
        self.assertEqual(
            self.execute(Path(arguments.build, "compat_collectives"), ranks=2).count("passed"), 2
        )

    def test_cpp_example(self) -> None:
        self.assertIn(
            "y = 3.00 x -1.00", self.execute(Path(arguments.build, "compat_fit_line"), ranks=2)
        )

    def test_detector_resumes(self) -> None:
        self.assert_close(self.resume("runs/boxes")["eval"]["loss"], *self.expected("boxes"))

    def test_asynchronous_run_is_replayed_and_resumes(self) -> None:
        replay = ["--run-dir", "replay", "--set", "sync.hybrid.replay=runs/async"]
        self.lockstep("train", "runs/async/config.yaml", *replay, ranks=2)
        now, then = self.summary("replay"), self.summary("runs/async")
        self.assert_close(now["eval"]["loss"], then["eval"]["loss"])
        self.assert_hash(now["parameter_hash"], then["parameter_hash"], "replay")
        self.resume("runs/async")


class PyTorch(Release):
    directory = "programs"

    def setUp(self) -> None:
        probe = "import importlib.util, sys; sys.exit(importlib.util.find_spec('torch') is None)"
        self.python = shutil.which("python3") or sys.executable  # mpirun can change PATH
        if subprocess.run([self.python, "-c", probe]).returncode != 0:
            self.skipTest("python3 lacks torch")
        self.settings = (f"model.torch.python={self.python}",)
        super().setUp()


class PyTorch_run(PyTorch):
    def test_run_resumes(self) -> None:
        shutil.copy(HERE / "net.py", self.work)
        self.assert_close(self.resume("runs/torch")["eval"]["loss"], *self.expected("torch"))


class PyTorch_own_loop(PyTorch):
    def test_own_loop(self) -> None:
        package = str(Path(arguments.program).parent / "share/lockstep/python")
        output = self.execute(self.python, HERE / "own_loop.py", ranks=2, PYTHONPATH=package)
        self.assertEqual(output.count("passed"), 2)


class PyTorch_recipe(PyTorch):
    commit = "92be6e0c"

    def test_own_optimizer_sampler_and_metric_resume_on_fewer_ranks_from_the_kept_code(
        self,
    ) -> None:
        settings = [f"--set={setting}" for setting in ("train.steps=12", *self.settings)]
        self.lockstep("train", "--resume", "--run-dir", "runs/recipe", *settings)
        self.assert_resumed("runs/recipe")
        loss, errors = self.expected("recipe")
        self.assert_close(self.summary("runs/recipe")["eval"]["loss"], loss)
        self.assertEqual(self.summary("runs/recipe")["eval"]["errors"], float(errors))


class PyTorch_script(PyTorch):
    commit = "92be6e0c"

    def test_script_continues_in_its_run_directory(self) -> None:
        self.lockstep("report", "runs/script", "--output", "script.html")
        self.assertIn("<svg", (self.work / "script.html").read_text())
        metrics = self.work / "runs/script/metrics.jsonl"
        stored = metrics.read_text()
        options = ["--python", self.python, "--run-dir", "runs/script"]
        output = self.lockstep("run", *options, str(HERE / "script.py"), "12", ranks=2)
        self.assert_close(
            re.findall(r"^loss (.*)", output, re.MULTILINE)[0], *self.expected("script")
        )
        self.assertEqual(self.summary("runs/script")["steps"], 6)
        self.assertTrue(metrics.read_text().startswith(stored))

    def test_restart_record_is_read(self) -> None:
        """`lockstep run` would silently ignore a restart record that it cannot read."""
        record = Path(arguments.build, "releases/1a2e608a/script_run/.start.json")
        code = (
            "import json, sys; from lockstep._run.restart.repeats import Start; "
            "Start(**json.load(open(sys.argv[1])))"
        )
        package = str(Path(arguments.program).parent / "share/lockstep/python")
        self.execute(self.python, "-c", code, record, PYTHONPATH=package)


class Controls(Release):
    """Each kind of break must fail its check."""

    def replace(self, file: str, old: str, new: str) -> None:
        (self.work / file).write_text((self.work / file).read_text().replace(old, new))

    def test_damaged_checkpoint(self) -> None:
        file = self.work / "sgd/checkpoints/step-6/shared.h5"
        content = bytearray(file.read_bytes())
        content[len(content) // 2] ^= 1
        file.write_bytes(content)
        self.assertRaisesRegex(AssertionError, "shared.h5", self.check_run, "sgd")

    def test_removed_option(self) -> None:
        self.replace("help.txt", "--dry-run", "--wet-run")
        self.assertRaisesRegex(AssertionError, "--wet-run.*removed", self.check_help)

    def test_removed_command(self) -> None:
        self.replace("help.txt", "  doctor  ", "  nurse  ")
        self.assertRaisesRegex(AssertionError, "nurse.*removed", self.check_help)

    def test_removed_setting(self) -> None:
        self.replace("sgd/config.yaml", "log_every", "log_never")
        self.assertRaisesRegex(AssertionError, "log_never", self.check_run, "sgd")

    def test_wrong_loss(self) -> None:
        self.replace("expected.txt", self.expected("sgd")[2], "1.385")
        self.assertRaisesRegex(AssertionError, "!= 1.385", self.check_run, "sgd")

    def test_wrong_hash(self) -> None:
        if not self.same_arithmetic("sgd"):
            self.skipTest("hashes are not compared with this build or CPU")
        self.replace("expected.txt", self.expected("sgd")[0], "0123456789abcdef")
        self.assertRaisesRegex(AssertionError, "hash differs", self.check_run, "sgd")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suite", help="a class of this file")
    parser.add_argument("--program", required=True, type=os.path.abspath)
    parser.add_argument(
        "--build", required=True, type=os.path.abspath, help="tests/compat in the build tree"
    )
    parser.add_argument("--mpiexec", default="mpirun")
    parser.add_argument("--build-type", default="Release")
    parser.parse_args(namespace=arguments)
    result = unittest.main(argv=[sys.argv[0], arguments.suite], verbosity=2, exit=False).result
    if not result.wasSuccessful():
        return 1
    return 77 if result.skipped and arguments.suite.startswith("PyTorch") else 0


if __name__ == "__main__":
    sys.exit(main())

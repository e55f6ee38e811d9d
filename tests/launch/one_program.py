#!/usr/bin/env python3
"""one_program.py LOCKSTEP [unittest options]: under -n, the ranks behave like one program.

It uses the launcher of the program's MPI library. A shell script that is passed as --python shows
what a rank gets.
"""

import contextlib
import json
import os
import pty
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

PROGRAM = os.path.abspath(sys.argv.pop(1))
RANK = "rank=${OMPI_COMM_WORLD_RANK:-${PMI_RANK:-0}}"
RECIPE = """model: {name: gpt2, gpt2: {layers: 1, heads: 1, width: 8}}
data: {files: [text.h5], context: 8}
batch: {global: 12}
train: {steps: 1000000}
eval: {split: none}
run: {log_every: 1}
device: cpu
debug: {step_ms: 20}
"""
TRAIN = ["train", "q.yaml", "-n", "2", "--run-dir", "run"]
BANNER = "MPI_A[Bb]|Primary job|prterun|mpirun|BAD TERMINATION"
HUNG_S = 900  # no healthy wait comes near it, even on an overloaded machine


def until(condition):
    deadline = time.monotonic() + HUNG_S
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return result


def state_of(process):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{process}/stat").read_text().rpartition(") ")[2][0]
    return "Z"


class Terminal:
    """An interactive shell on a pseudo-terminal, with job control."""

    def __init__(self):
        self.text = ""
        self.shell, self.keyboard = pty.fork()
        if self.shell == 0:
            os.execvpe(
                "bash",
                ["bash", "--norc", "--noediting", "-i"],
                {**os.environ, "HISTFILE": "", "L": PROGRAM},
            )
        os.set_blocking(self.keyboard, False)

    def type(self, keys):
        os.write(self.keyboard, keys.encode())

    def expect(self, pattern):
        def found():
            with contextlib.suppress(BlockingIOError):
                self.text += os.read(self.keyboard, 1 << 16).decode(errors="replace")
            return re.search(pattern, self.text)

        try:
            return until(found)
        except AssertionError:
            raise AssertionError(f"no '{pattern}' in: {self.text[-3000:]}") from None

    def close(self):
        os.close(self.keyboard)
        os.waitpid(self.shell, 0)


class OneProgram(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        os.chdir(directory.name)
        Path("train.py").touch()

    def run_program(self, *arguments, code=0, **options):
        options = {"input": "", **options}
        done = subprocess.run(
            [PROGRAM, *arguments], capture_output=True, text=True, timeout=HUNG_S, **options
        )
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        self.assertNotRegex(done.stdout + done.stderr.partition("hint:")[0], BANNER)
        return done

    def ranks(self, script, *options):
        Path("rank.sh").write_text(f"#!/bin/bash\n{RANK}\n{script}\n")
        Path("rank.sh").chmod(0o755)
        return ["run", *(options or ("-n", "2")), "--python", "./rank.sh", "train.py"]

    def terminal(self):
        terminal = Terminal()
        self.addCleanup(terminal.close)
        return terminal

    def write_recipe(self, more=""):
        Path("text.txt").write_text("to be or not to be\n" * 100)
        self.run_program("data", "import", "text", "--input", "text.txt", "--output", "text.h5")
        Path("q.yaml").write_text(RECIPE + more)

    def start_training(self, *options):
        self.write_recipe()
        with open("log", "w") as log:
            job = subprocess.Popen(
                [PROGRAM, *TRAIN, *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.addCleanup(job.wait)
        self.addCleanup(job.kill)
        until(lambda: re.search(r"step +3/", Path("log").read_text()))
        return job

    def rank_processes(self):
        """By rank."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                variables = (process / "environ").read_bytes()
                if b"LOCKSTEP_WRAPPER=" in variables and (process / "cwd").samefile("."):
                    found[int(re.search(rb"(?:WORLD|PMI)_RANK=(\d+)", variables)[1])] = int(
                        process.name
                    )
        return found

    def outcome(self):
        return json.loads(Path("run/outcome.json").read_text())

    def test_streams_arguments_and_cores_are_those_of_the_command(self):
        script = (
            'echo "$rank $(wc -c) $(nproc) $(printf "<%s>" "${@:6}")"; [ -t 1 ] || echo "error '
            '$rank" >&2'
        )
        core = min(os.sched_getaffinity(0))
        command = [*self.ranks(script), ":", "", "--mca", "'a b'"]
        done = self.run_program(
            *command, input="x" * 3_000_000, preexec_fn=lambda: os.sched_setaffinity(0, {core})
        )
        arguments = "<:><><--mca><'a b'>"
        self.assertEqual(
            sorted(done.stdout.splitlines()), [f"0 3000000 1 {arguments}", f"1 0 1 {arguments}"]
        )
        self.assertEqual(sorted(done.stderr.splitlines()), ["error 0", "error 1"])

    def test_unread_input_is_left_for_the_next_command(self):
        command = ["sh", "-c", '"$@"; cat', "sh", PROGRAM, *self.ranks("true")]
        self.assertEqual(subprocess.check_output(command, input=b"next\n"), b"next\n")

    def test_many_unbound_ranks_start_as_root_without_any_setting(self):
        cores = len(os.sched_getaffinity(0))
        Path("bin").mkdir()  # a PATH without ssh and mpirun
        arguments = self.ranks("/usr/bin/nproc", "-n", str(cores + 1))
        kept = {
            name: os.environ[name]
            for name in os.environ.keys() & {"HOME", "LD_LIBRARY_PATH", "LOCKSTEP_LIBMPI"}
        }
        done = self.run_program(*arguments, env={"PATH": os.path.abspath("bin"), **kept})
        self.assertEqual(done.stdout.split(), [str(cores)] * (cores + 1))

    def test_a_failure_ends_the_others_with_its_exit_code(self):
        self.run_program(*self.ranks("[ $rank = 0 ] || exit 42; sleep 3600"), code=42)
        until(lambda: not self.rank_processes())

    def test_a_stop_waits_for_all_ranks(self):
        done = self.run_program(
            *self.ranks("[ $rank = 0 ] || { sleep 1.5; echo saved; }; exit 75"), code=75
        )
        self.assertEqual(done.stdout, "saved\n")

    def test_one_rank_per_visible_gpu(self):
        Path("nvidia-smi").write_text("#!/bin/sh\nseq -f 'GPU %g: NVIDIA H200' 0 2\n")
        Path("nvidia-smi").chmod(0o755)
        environment = {**os.environ, "PATH": f"{os.getcwd()}:{os.environ['PATH']}"}
        arguments = self.ranks("echo $rank", "-n", "gpu")
        for mask, ranks in ("0,1,2", "012"), ("2,0,7,1", "01"), ("1", "0"):
            done = self.run_program(*arguments, env={**environment, "CUDA_VISIBLE_DEVICES": mask})
            self.assertEqual(sorted(done.stdout.split()), list(ranks))
        done = self.run_program(*arguments, env={**environment, "CUDA_VISIBLE_DEVICES": ""}, code=5)
        self.assertIn("no NVIDIA GPU is available", done.stderr)

    def test_invalid_requests_are_explained(self):
        for count in "0", "-1", "two", "2.5", "", "99999999999":
            self.assertIn(
                "not a number of ranks",
                self.run_program("train", "q", f"--ranks={count}", code=2).stderr,
            )
        self.assertIn("too many", self.run_program("train", "q", "-n", "9999999", code=2).stderr)
        launched = {**os.environ, "SLURM_STEP_NUM_TASKS": "2"}
        for option in "-n", "--nproc-per-node":
            done = self.run_program("run", option, "2", "train.py", env=launched, code=2)
            self.assertIn("srun has already started 2", done.stderr)
        self.assertIn(
            "lockstep slurm --nodes",
            self.run_program("run", "--nnodes=2", "train.py", code=2).stderr,
        )
        kubeflow = {**os.environ, "PET_NNODES": "2"}
        self.assertIn(
            "--nnodes=2", self.run_program("run", "train.py", env=kubeflow, code=2).stderr
        )

    def test_an_error_of_all_ranks_is_printed_once(self):
        done = self.run_program("train", "missing.yaml", "-n", "2", code=2)
        self.assertEqual(done.stderr.count("config error"), 1, done.stderr)

    def test_bench_takes_ranks_and_still_iterations(self):
        small = ["--max", "8", "--schedule", "ring", "--json", "b.json"]
        for words in ["allreduce", "--ranks", "2"], ["-n", "2", "allreduce", "-n", "3"]:
            self.run_program("bench", *words, *small)
            self.assertEqual(json.loads(Path("b.json").read_text())["ranks"], 2)
        self.assertIn(
            "this runs on one rank",
            self.run_program("bench", "allreduce", "-n", "2", *small).stderr,
        )
        self.assertEqual(json.loads(Path("b.json").read_text())["ranks"], 1)

    def test_any_rank_reads_and_writes_the_terminal(self):
        script = (
            '[ $rank = 0 ] || { [ -t 1 ] && [ -t 2 ] && read -rp "name? " name && echo "hello '
            '$name"; }'
        )
        terminal = self.terminal()
        terminal.type(f"$L {' '.join(self.ranks(script))}\n")
        terminal.expect(r"name\? ")
        terminal.type("you\n")
        terminal.expect("hello you")

    def test_ctrl_z_suspends_and_ctrl_c_saves_however_long_the_step_takes(self):
        self.write_recipe()
        terminal = self.terminal()
        terminal.type(f"$L {' '.join(TRAIN)} --set debug.step_ms=1500\n")
        terminal.expect(r"\x1b\[Kstep +1/")  # the progress line of a terminal
        ranks = self.rank_processes().values()
        self.assertEqual(len(ranks), 2)
        terminal.type("\x1a")
        terminal.expect("Stopped")
        until(lambda: all(state_of(each) == "T" for each in ranks))
        terminal.type("fg; echo code=$?\n")
        until(lambda: all(state_of(each) != "T" for each in ranks))
        terminal.type("\x03")
        self.assertEqual(terminal.expect(r"code=(\d+)")[1], "75")
        self.assertNotRegex(terminal.text, BANNER)
        self.assertEqual(os.readlink("run/checkpoints/latest"), f"step-{self.outcome()['step']}")

    def test_second_ctrl_c_ends_at_once(self):
        self.write_recipe()
        terminal = self.terminal()
        pause = "step_ms: 300, straggler_rank: 0, straggler_factor: 1, pause_step: 1, pause_s: 3600"
        terminal.type(f"$L {' '.join(TRAIN)} --set 'debug={{{pause}}}'\n")
        terminal.expect(r"step +1/")  # the second step is in flight by then
        terminal.type("\x03")
        terminal.expect("asked to stop by SIGINT")
        time.sleep(1.2)  # an earlier one counts as a duplicate
        self.assertEqual(len(self.rank_processes()), 2)
        terminal.type("\x03")
        until(lambda: not self.rank_processes())
        terminal.type("echo code=$?\n")
        self.assertEqual(terminal.expect(r"code=(\d+)")[1], "130")

    def test_sigterm_saves(self):
        job = self.start_training()
        job.terminate()
        self.assertEqual(job.wait(HUNG_S), 75)
        self.assertIn("SIGTERM", self.outcome()["reason"])

    def test_survivor_of_a_killed_rank_saves(self):
        job = self.start_training()
        os.kill(self.rank_processes()[1], signal.SIGKILL)
        self.assertEqual(job.wait(HUNG_S), 137)
        self.assertRegex(Path("log").read_text(), "rank 1 on .* was killed by signal 9")
        self.assertNotRegex(Path("log").read_text(), BANNER)
        self.assertTrue(Path("run/checkpoints/latest").exists(), Path("log").read_text())

    def test_max_restarts_resumes_after_a_kill_but_not_after_a_stop(self):
        job = self.start_training("--max-restarts", "5")
        victim = self.rank_processes()[1]
        os.kill(victim, signal.SIGKILL)
        until(lambda: re.search(r"(?s)restart 1 of 5.*step +\d+/", Path("log").read_text()))
        job.terminate()
        self.assertEqual(job.wait(HUNG_S), 75)
        log = Path("log").read_text()
        self.assertRegex(log, rf"hint: .* The killed process, rank 1 \(process {victim}\), had")
        self.assertRegex(log, r"with 1 restart\(s\) and [01] lost step")
        self.assertNotIn("restart 2", log)

    def test_no_rank_outlives_the_command(self):
        job = self.start_training()
        self.assertEqual(len(self.rank_processes()), 2)
        job.kill()
        until(lambda: not self.rank_processes())


if __name__ == "__main__":
    for name in [
        name for name in os.environ if name.startswith("SLURM_") or name == "OMP_NUM_THREADS"
    ]:
        del os.environ[name]
    unittest.main()

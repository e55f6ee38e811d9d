"""`lockstep watch` and the report's diagnosis, on real runs and on generated files."""

import fcntl
import json
import os
import pty
import re
import select
import signal
import struct
import subprocess
import termios
import time
import unicodedata

import pytest
from conftest import HUNG_S, PROGRAM
from scripted import DDP_SCRIPT

PHASES = dict(data=5, forward=10, backward=20, wait=12, optimizer=2, other=1)
MARKUP = "<script>x</script>\x1b]0;title\x07\x9b2J\u202e"
# The fields of `scontrol show job` that are read, in Slurm's layout.
SCONTROL = """#!/bin/sh
[ "$3" = 4711 ] || {{ echo "slurm_load_jobs error: Invalid job id specified"; exit 1; }}
echo "JobId=4711 JobName=train
   JobState={state} Reason={reason} Dependency=(null)
   StartTime=1 EndTime={end} Deadline=N/A
   WorkDir={home}
   StdOut={home}/job.log"
"""


def generate(path, ranks=1024, step=1000, status="running", age_s=0):
    """A run whose last rank is slow."""
    path.mkdir(parents=True, exist_ok=True)
    now = time.time() - age_s
    gpu = dict(utilisation=0.9, throttled=[])
    each = [
        dict(rank=r, host=f"n{r // 8}", phases_ms=PHASES, caused_ms=0, gpu=gpu)
        for r in range(ranks)
    ]
    each[-1].update(host=MARKUP, caused_ms=9, gpu=dict(utilisation=0.5, throttled=["power"]))
    files = {
        "outcome.json": dict(
            status=status, reason="" if status == "running" else MARKUP, launch="a"
        ),
        "script.json": dict(command=["train.py"], restarts=2),
        "status.json": dict(
            step=step,
            total_steps=4 * step,
            step_ms=50,
            samples_per_s=640,
            loss=0.25,
            loss_history=[[1 + i * step // 128, 0.25 + 2 / (1 + i)] for i in range(128)],
            phases_ms=PHASES,
            ranks=each,
            verdict=dict(
                cause="slow_rank", gain=0.18, text=f"{MARKUP} is slow.", remedy="Exclude that node."
            ),
            checkpoint=dict(step=900, path="out/last.pt", time_s=now - 600),
            deadline_s=now + 7200,
        ),
        "metrics.jsonl": dict(event="step", step=step, step_ms=50, loss=0.25),
    }
    for name, content in files.items():
        (path / name).write_text(json.dumps(content) + "\n")
        os.utime(path / name, (now, now))
    (path / "rank-0.log").write_text(
        f"{MARKUP}\n{'漢' * 150}\n 10%\r\x1b[32m 90%\x1b[0m\n", encoding="utf-8"
    )


@pytest.fixture
def watch(tmp_path):
    """Its PATH has neither Python nor a launcher."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/env").symlink_to("/usr/bin/env")

    def run(*arguments, columns=80, status=0):
        env = {
            **os.environ,
            "PATH": str(tmp_path / "bin"),
            "COLUMNS": str(columns),
            "LC_ALL": "C.UTF-8",
        }
        ended = subprocess.run(
            [PROGRAM, "watch", *arguments],
            cwd=tmp_path,
            env=env,
            capture_output=True,
            timeout=HUNG_S,
        )
        assert ended.returncode == status, ended.stderr
        return (ended.stderr if status else ended.stdout).decode()

    return run


@pytest.mark.parametrize("columns", [20, 80, 200])
def test_screen_of_1024_ranks_fits_and_has_no_control_characters(watch, tmp_path, columns):
    generate(tmp_path / "run")
    screen = watch("run", columns=columns)
    widths = [len(line) + line.count("漢") for line in screen.splitlines()]
    assert max(widths) <= columns and len(widths) <= 40
    assert {each for each in screen if unicodedata.category(each)[0] == "C"} == {"\n"}
    if columns < 80:
        return
    expected = [
        "running",
        "1024 ranks on 129 hosts",
        "step 1000 of 4000 (25 %)",
        "ETA 2m30s",
        "640 samples/s",
        "0.25",
    ]
    expected += [
        "wait 12.0 ms (24 %)",
        "slow_rank",
        "Exclude that node",
        "lowest 50 %",
        "power",
        "step 900",
    ]
    assert [
        each for each in [*expected, "2 restarts", "m left", " 90%"] if each not in screen
    ] == []
    assert re.search(r"throttled.*\n 1023 <script>", screen) and "10%" not in screen


def test_length_of_the_logs_does_not_matter(watch, tmp_path):
    generate(tmp_path / "run", ranks=2)
    (tmp_path / "run/status.json").unlink()  # as in an earlier release
    last = json.dumps(dict(event="step", step=7, step_ms=20, loss=1.5))
    for name in "metrics.jsonl", "rank-0.log":
        with open(tmp_path / "run" / name, "r+") as file:
            file.seek(1 << 40)  # reading this hole would take longer than the timeout
            file.write(f"\n{last}\n")
    screen = watch("run", "--total-steps", "3007")
    assert all(
        each in screen for each in ("step 7 of 3007", "ETA 1m00s", "1.5", "20.0 ms per step")
    )


@pytest.mark.parametrize(
    "options, state",
    [(dict(age_s=3600), "probably killed"), (dict(status="failed"), "failed"), ({}, "starting")],
)
def test_run_that_makes_no_steps_has_no_eta(watch, tmp_path, options, state):
    generate(tmp_path / "run", ranks=2, **options)
    if state == "starting":  # the other files are those of the previous launch
        os.utime(tmp_path / "run/metrics.jsonl", (1, 1))
    screen = watch("run")
    assert state in screen.splitlines()[0] and "ETA" not in screen


@pytest.mark.parametrize(
    "reason, is_cut", [("word " * 20, False), ("word " * 200, True), ("/path" * 20, True)]
)
def test_reason_that_does_not_fit_ends_with_an_ellipsis(watch, tmp_path, reason, is_cut):
    generate(tmp_path / "run", ranks=2, status="failed")
    (tmp_path / "run/outcome.json").write_text(json.dumps(dict(status="failed", reason=reason)))
    entry = re.search(r"^Reason .*(\n .*)*", watch("run"), re.MULTILINE)[0]
    assert entry.endswith("...") == is_cut


def test_damaged_files(watch, tmp_path):
    generate(tmp_path / "run", ranks=2)
    absurd = dict(
        step=-5,
        total_steps=0,
        step_ms=1e308,
        ranks=[1, {}],
        loss_history=[[1, 1e308], [2, -1e308], 3],
    )
    for text in (
        "",
        "\0" * 100,
        "[1]",
        '{"step": 3, "st',
        json.dumps(absurd),
        json.dumps({**absurd, "step": 2**62}),
    ):
        for file in (tmp_path / "run").iterdir():
            file.write_text(text)
        assert watch("run").startswith("Run ")
    (tmp_path / "run/status.json").unlink()
    os.mkfifo(tmp_path / "run/status.json")
    assert watch("run").startswith("Run ")
    assert "neither a run directory nor" in watch("absent", status=2)


def test_job_id(watch, tmp_path):
    def slurm(state, reason="None"):
        text = SCONTROL.format(
            state=state, reason=reason, end=int(time.time()) + 140, home=tmp_path
        )
        (tmp_path / "bin/scontrol").write_text(text)
        (tmp_path / "bin/scontrol").chmod(0o755)

    slurm("PENDING", "Priority")
    assert "queued (Priority)" in watch("4711")
    assert "cannot find job 12" in watch("12", status=2)
    generate(tmp_path / "my run", ranks=2, step=100000)
    (tmp_path / "job.log").write_text(
        "lockstep: job 4711 on n[1-2], restart 0: my run from the beginning\n"
    )
    slurm("RUNNING")
    assert "the time limit comes before the ETA" in watch("4711", columns=200)
    slurm("NODE_FAIL")
    assert "ended without a result" in watch("4711")
    generate(tmp_path / "runs/forgotten", ranks=2, step=77)
    (tmp_path / "runs/forgotten/job-12.yaml").touch()
    assert "step 77 " in watch("12")


@pytest.mark.parametrize("key, status", [(b"q", 0), (b"\x03", -signal.SIGINT)])
def test_terminal_is_redrawn_after_a_resize_and_restored(tmp_path, key, status):
    def read_until(pattern, text=b""):
        while not re.search(pattern, text):
            assert select.select([outer], [], [], HUNG_S)[0], text
            text += os.read(outer, 65536)

    def resize(columns):
        fcntl.ioctl(inner, termios.TIOCSWINSZ, struct.pack("4H", 24, columns, 0, 0))

    generate(tmp_path / "run", ranks=2)
    outer, inner = pty.openpty()
    resize(80)
    before = termios.tcgetattr(inner)
    command = ["setsid", "--ctty", PROGRAM, "watch", tmp_path / "run", "--interval", "1000"]
    env = {**os.environ, "TERM": "xterm", "LC_ALL": "C", "NO_COLOR": "1"}
    process = subprocess.Popen(command, stdin=inner, stdout=inner, env=env)
    try:
        read_until(rb"D{7}F")  # a tenth of the 68 columns after the label
        resize(200)
        read_until(rb"D{19}F")
        os.write(outer, key)
        read_until(rb"\x1b\[\?25h\x1b\[\?1049l")
        assert process.wait(HUNG_S) == status and termios.tcgetattr(inner) == before
    finally:
        process.kill()
        os.close(outer)
        os.close(inner)


def test_report_shows_the_diagnosis_as_text_and_figures(lockstep, tmp_path):
    generate(tmp_path / "run")
    said = lockstep("report", "run")
    assert "slow_rank" in said and "Division of a step" in said and not {"\x1b", "\x9b"} & set(said)
    page = (tmp_path / "run/report.html").read_text(encoding="utf-8")
    page = re.sub(r"</text>\s*<text[^>]*>", " ", page)  # the long name of a bar wraps
    assert (
        "<script>" not in page and "rank 1023 on &#60;script" in page and "throttled: power" in page
    )
    assert len(page) < 50_000 and "\u202e" not in page


def test_real_run(scripts, watch):
    scripts.write(DDP_SCRIPT, "for _ in range(12): loss = step()", "print(f'own loss {loss:.4g}')")
    scripts.run()
    scripts.run(ranks=2)
    screen = watch("run")
    loss = re.findall(r"own loss (\S+)", screen)[-1]
    assert re.search(
        rf"Run +done.*2 ranks(?s:.*)step 12\b(?s:.*)Loss +{loss}\b(?s:.*)1 restart\b", screen
    )


def test_resumed_script_counts_steps_from_the_start_of_the_training(scripts, watch):
    saving = """
    done = torch.load(sys.argv[1])["step"] if sys.argv[1:] else 0
    os.makedirs("out", exist_ok=True)
    for _ in range(10):
        step()
    state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=done + 10)
    torch.save(state, "out/last.pt")
    step(), step()
    """
    scripts.write(DDP_SCRIPT, saving)
    options = "--checkpoints=out", "--on-restart={checkpoint}"
    scripts.run(*options)
    assert re.search(r"Progress +step 12 of this launch(?s:.*)Checkpoint +step 10 ", watch("run"))
    scripts.run(*options)
    assert re.search(r"Progress +step 22\n(?s:.*)Checkpoint +step 20 ", watch("run"))
    assert "step 22 of 44 (50 %)" in watch("run", "--total-steps=44")
    assert scripts.read(".usage/node-0.json")["last"]["step"] == 22


@pytest.mark.parametrize("step", [0, 1000])
def test_earlier_steps_are_added_only_to_those_of_the_resumed_launch(watch, tmp_path, step):
    generate(tmp_path / "run", ranks=2)
    status = json.loads((file := tmp_path / "run/status.json").read_text())
    file.write_text(json.dumps(dict(status, step=step, earlier_steps=1000)))
    rows = re.findall(r"Progress +(.*%\))", watch("run"))
    assert rows == (["step 2000 of 5000 (40 %)"] if step else [])

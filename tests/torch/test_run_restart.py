"""`lockstep run --on-restart`: when the arguments are added, when the script is not started, and
what a stop loses."""

import json
import os

import pytest
from saved_layouts import contents_at
from scripted import DDP_SCRIPT

FULL = contents_at(1, adam=True, counts=True).full


def test_arguments_are_added_only_if_there_is_a_checkpoint(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        torch.save(sys.argv[1:], f"arguments.{rank}")
        os.makedirs("my out", exist_ok=True)
        torch.save(optimizer.state_dict(), f"my out/last.pt{'.tmp' * rank}")
        """,
    )
    command = [
        "--checkpoints",
        "my out",
        "--on-restart",
        """--resume {checkpoint} "p='{checkpoint}'" ${x}""",
    ]
    assert "no complete checkpoint" in scripts.run(*command, "train.py", "first", ranks=2)
    assert scripts.saved("arguments", 2) == [["first"]] * 2
    scripts.run(*command, "train.py", "first", ranks=2)
    path = str(scripts.path / "my out/last.pt")
    assert scripts.saved("arguments", 2) == [["first", "--resume", path, f"p='{path}'", "${x}"]] * 2


def test_a_path_for_hydra_is_quoted(scripts):
    scripts.write("# import hydra\nimport sys; print(sys.argv[1])")
    (scripts.path / "epoch=1.ckpt").write_bytes(FULL)
    log = scripts.run("--checkpoints", ".", "--on-restart", "ckpt_path={checkpoint}")
    assert f"\nckpt_path='{scripts.path}/epoch=1.ckpt'\n" in log


# This script trains to the step in its first argument, and is killed there if that step is odd.
# Each test supplies save().
RESUMING_SCRIPT = """
import os, signal, sys, torch, lockstep
torch.seed()
model = torch.nn.Linear(8, 8)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
print("ARGUMENTS", *map(os.path.relpath, sys.argv[2:]))
def state():
    return {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
def write(value, path):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    torch.save(value, path)
def train():
    for step in range(1, int(sys.argv[1]) + 1):
        optimizer.zero_grad(); model(torch.randn(8)).square().mean().backward(); optimizer.step()
        if step % 2 == 0:
            save(step)
    if int(sys.argv[1]) % 2:
        os._exit(9)
"""


def resume(scripts, steps, *options, status=None, place="out"):
    """Returns the path that the script got, "" for none, and None if it was not started."""
    status = 9 * (steps % 2) if status is None else status
    scripts.run(
        "--checkpoints",
        place,
        "--on-restart",
        "{checkpoint}",
        *options,
        "train.py",
        steps,
        status=status,
    )
    lines = [line for line in scripts.log.splitlines() if line.startswith("ARGUMENTS")]
    return lines[0].removeprefix("ARGUMENTS").strip() if lines else None


def progress(scripts):
    return scripts.read(".saves.json")["progress"]


def test_a_damaged_only_checkpoint_ends_the_job_until_the_user_decides(scripts):
    scripts.write(RESUMING_SCRIPT, "save = lambda step: write(state(), 'out/last.pt')", "train()")
    assert resume(scripts, 3) == ""
    os.truncate(last := scripts.path / "out/last.pt", 500)
    assert resume(scripts, 2, status=6) is None and last.stat().st_size == 500
    assert "out/last.pt: it is truncated" in scripts.log and "--start-from scratch" in scripts.log
    assert scripts.read("outcome.json")["exit_code"] == 6
    assert resume(scripts, 2, "--start-from", "scratch") == ""
    assert resume(scripts, 2, "--start-from", "scratch") == "out/last.pt"  # as after a requeue
    assert "Lockstep saw it saved after step 2, in launch 2" in scripts.log


def test_start_from_a_path_holds_until_the_run_has_saved(scripts):
    scripts.write(
        RESUMING_SCRIPT, "save = lambda step: write(state(), f'out/step_{step}.pt')", "train()"
    )
    resume(scripts, 8)
    assert resume(scripts, 0, "--start-from", "out/step_5.pt", status=6) is None
    assert [resume(scripts, steps, "--start-from", "out/step_4.pt") for steps in (1, 2, 0)] == [
        "out/step_4.pt",
        "out/step_4.pt",
        "out/step_2.pt",
    ]


def test_files_from_before_the_first_step_are_no_checkpoints_and_no_progress(scripts):
    scripts.write(
        RESUMING_SCRIPT,
        """
        import numpy
        write(state(), "out/lr_step30/initial.pt")
        numpy.save("out/class_weights.npy", numpy.ones(1000))
        def save(step):
            numpy.save("out/predictions.npy", numpy.ones(1000))
            print('{"step": 1}\\n{"step": 2}', file=open("out/scalars.json", "a"))
            if step == 4:
                write(state(), "out/lr_step30/last.pt")
        train()
        """,
    )
    assert (resume(scripts, 3), resume(scripts, 3), progress(scripts)) == ("", "", 0)
    assert "before its first step" in scripts.log
    assert (resume(scripts, 5), progress(scripts)) == ("", 1)
    assert (resume(scripts, 5), progress(scripts)) == ("out/lr_step30/last.pt", 2)
    assert (resume(scripts, 3), progress(scripts)) == ("out/lr_step30/last.pt", 2)


def test_a_pattern_settles_an_unusual_name_and_a_mistake_in_it_is_noticed(scripts):
    scripts.write(
        RESUMING_SCRIPT, "save = lambda step: write(model.weight, f'out/w{step}.pt')", "train()"
    )
    assert resume(scripts, 4, place="out/w*.pt") == ""
    assert resume(scripts, 0, place="out/w*.pt") == "out/w4.pt"
    assert (
        resume(scripts, 0, place="outs", status=6) is None
        and "out/w4.pt: it looks like" in scripts.log
    )
    scripts.write(
        RESUMING_SCRIPT, "save = lambda step: write(state(), f'other/step_{step}.pt')", "train()"
    )
    for mistake in "other/step-*.pt", "others":
        assert (
            resume(
                scripts,
                2,
                "--run-dir",
                mistake[-2:] + "_run",
                "--start-from",
                "scratch",
                place=mistake,
            )
            == ""
        )
        assert (
            resume(scripts, 2, "--run-dir", mistake[-2:] + "_run", place=mistake, status=6) is None
        )
        assert (
            "other/step_2.pt: it looks like a checkpoint, but --checkpoints does not cover it"
            in scripts.log
        )


def test_a_declared_save_comes_first_whatever_its_format(scripts):
    scripts.write(
        RESUMING_SCRIPT,
        """
        def save(step):
            os.makedirs(f"kept/{step}")
            open(f"kept/{step}/weights.txt", "w").write("1\\n2\\n")
            if step < 6:
                lockstep.saved(f"kept/{step}")
            write(state(), "out/teacher.pt")
            lockstep.saved("missing")
        train()
        """,
    )
    assert (resume(scripts, 7), progress(scripts)) == ("", 2)
    assert "missing, which is no complete checkpoint" in scripts.log
    assert resume(scripts, 0) == "kept/4" and "the script declared it after step 4" in scripts.log


def test_without_the_option_the_saves_that_were_seen_count(scripts):
    save = "def save(step): write(state(), 'out/a.tmp'); os.rename('out/a.tmp', 'out/a.pt')"
    scripts.write(RESUMING_SCRIPT, save, "train()")
    scripts.run("--on-restart", "{checkpoint}", "train.py", 4)
    assert (
        scripts.read("status.json")["checkpoint"]["path"] == "out/a.pt" and progress(scripts) == 2
    )
    assert "ARGUMENTS out/a.pt" in scripts.run("--on-restart", "{checkpoint}", "train.py", 0)


def test_a_script_without_optimizer_steps_makes_progress_when_its_state_changes(scripts):
    scripts.write(
        "import os, sys; os.makedirs('out', exist_ok=True); open('out/done.json', "
        "'w').write(sys.argv[1])"
    )
    counts = []
    for done in 1, 2, 2:
        scripts.run("--checkpoints", "out", "train.py", json.dumps({"items": done}))
        counts.append(progress(scripts))
    assert counts == [1, 2, 2]


def test_a_launch_that_is_stuck_before_its_first_step_makes_no_progress_and_can_start_again(
    scripts,
):
    scripts.write(
        RESUMING_SCRIPT,
        """
        import json, numpy, time
        write({"mean": torch.ones(99)}, "out/statistics.pt")
        json.dump({"started": time.time()}, open("out/args.json", "w"))
        for name in "statistics.pt", "args.json":
            os.utime(f"out/{name}", (time.time() - 3600,) * 2)  # and then it has waited for an hour
        os.kill(os.getpid(), signal.SIGUSR1)
        time.sleep(3600)
        """,
    )
    assert [(resume(scripts, 0, status=75), progress(scripts)) for _ in range(2)] == [("", 0)] * 2


def test_weights_that_the_script_overwrites_stay_its_checkpoint_after_a_kill(scripts):
    save = "def save(step): write(model.state_dict(), 'out/unet.pth'); step == 4 and os._exit(9)"
    scripts.write(RESUMING_SCRIPT, save, "train()")
    resume(scripts, 5)
    assert resume(scripts, 0) == "out/unet.pth"


@pytest.mark.parametrize(
    "directory, killed_at, reason",
    [
        ("out", 4, "it was overwritten only in part"),
        ("out/step_{step}", 2, "it may have been writing this first save"),
    ],
    ids=["in_place", "first_save"],
)
def test_a_kill_between_two_files_of_a_save_is_noticed(scripts, directory, killed_at, reason):
    scripts.write(
        RESUMING_SCRIPT,
        f"""
        def save(step):
            write(model.state_dict(), f"{directory}/model.pt")
            if step == {killed_at}:
                os._exit(9)
            write(optimizer.state_dict(), f"{directory}/optimizer.pt")
        train()
        """,
    )
    resume(scripts, 5)
    assert resume(scripts, 0, status=6) is None and reason in scripts.log


# train() asks for a stop in its last step, and calls save() after step 3.
STOPPED_SCRIPT = """
import glob, os, signal, sys, time, torch, lockstep
os.makedirs("out", exist_ok=True)
start = len(glob.glob("started*"))
open(f"started{start}", "w").close()
def build(seed=None):
    global model, optimizer
    torch.seed() if seed is None else torch.manual_seed(seed)
    model = torch.nn.Sequential(torch.nn.Linear(16, 16), torch.nn.LayerNorm(16), torch.nn.Linear(16, 16))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
def load(path):
    if os.path.exists(path):
        model.load_state_dict(torch.load(path))
def train(path, save=lambda path: torch.save(model.state_dict(), path), steps=5, end=signal.SIGTERM):
    for step in range(1, steps + 1):
        optimizer.zero_grad(); model(torch.randn(4, 16)).square().mean().backward(); optimizer.step()
        if step == 3 and path:
            os.makedirs(os.path.dirname(path), exist_ok=True)
            save(path)
        time.sleep(0.02)
    if end:
        os.kill(os.getpid(), end)
        assert lockstep.should_stop()
"""
REPEATING = {
    "seeded": "build(0); train('out/last.pt')",
    "seeded_with_new_names": "build(0); train(f'out/model_{start}.pt')",
    "unseeded": "build(); train('out/last.pt')",
    "watched": (
        "build(); open('run/metrics.jsonl').read(); open('run/outcome.json').read(); "
        "train('out/last.pt')"
    ),
    "directory_per_launch": "build(); train(f'out/2026-01-01/10-00-0{start}/epoch={start}.ckpt')",
    "pretrained": "build(0); torch.seed(); model[2].reset_parameters(); train('out/last.pt')",
}
PROGRESSING = {
    "seeded": "build(0); load('out/last.pt'); train('out/last.pt')",
    "unseeded": "build(); load('out/last.pt'); train('out/last.pt')",
    "from_elsewhere": (
        "build(); load('.kept/a'); train('out/a.pt'); os.system('mkdir -p .kept; cp out/a.pt "
        ".kept/a')"
    ),
    "first_start_too_short": "build(0); train('out/last.pt' if start else 'out/predictions.pt')",
    "trial_first": (
        "build(0); train('', end=0); old = optimizer; build(0); load('out/a.pt'); train('out/a.pt')"
    ),
    "one_model_per_start": "build(); train(f'out/fold{start}/last.pt')",
    "models_with_one_name": (
        "build(); start and open('out/n').read(); train('out/a.pt'); open('out/n', 'w').write('1')"
    ),
    "same_weights_other_data": "build(0); torch.manual_seed(start); train(f'out/fold{start}.pt')",
}


def start(scripts, status=75):
    """Returns why the job should end, if it should."""
    scripts.run("--checkpoints", "out", status=status)
    verdict = scripts.path / "run/.repeated"
    return verdict.read_text() if verdict.exists() else ""


@pytest.mark.parametrize("script", REPEATING)
def test_a_start_that_repeats_the_previous_one_is_reported(scripts, script):
    scripts.write(STOPPED_SCRIPT, "# add_argument('--resume')", REPEATING[script])
    assert not start(scripts)
    assert scripts.read("summary.json")["suggested_on_restart"] == "--resume {checkpoint}"
    verdict = start(scripts)
    assert "repeated the steps" in verdict and "add --on-restart '--resume {checkpoint}'" in verdict
    assert verdict in scripts.log


@pytest.mark.parametrize("script", PROGRESSING)
def test_a_start_that_makes_progress_is_not_reported(scripts, script):
    scripts.write(STOPPED_SCRIPT, PROGRESSING[script])
    assert not start(scripts) and not start(scripts)


@pytest.mark.parametrize("path", ["out/last.pt", ""])
def test_a_stop_says_to_repeat_the_command_only_if_that_resumes(scripts, path):
    scripts.write(STOPPED_SCRIPT, f"build(0); sys.argv[1:] and load(sys.argv[1]); train('{path}')")
    command = ["--checkpoints", "out", "--on-restart", "{checkpoint}"]
    assert ("out/last.pt, repeat the command" in scripts.run(*command, status=75)) == bool(path)
    assert ("out/last.pt to the script's arguments" in scripts.run(*command, status=75)) == bool(
        path
    )
    assert "repeat the command" not in scripts.run("--checkpoints", "out", status=75)


def test_crashing_starts_that_repeat_each_other_are_reported_in_the_fourth(scripts):
    scripts.write(STOPPED_SCRIPT, "build(0); train('out/last.pt', end=0); sys.exit(9)")
    assert [bool(start(scripts, status=9)) for _ in range(4)] == [False, False, False, True]


LOSSES = {
    "never": (
        "train('')",
        "5 steps are lost, because the script saved no checkpoint in this launch",
    ),
    "earlier": (
        "train('out/last.pt')",
        "2 steps are lost, because the script saved no checkpoint when it was stopped",
    ),
    "numpy": (
        "import numpy; train('out/last.npy', lambda path: numpy.save(path, 1))",
        "2 steps are lost",
    ),
    "interrupted": ("train('out/last.pt', end=signal.SIGINT)", "2 steps are lost"),
    "at_the_stop": ("train(''); torch.save(model, '.elsewhere.pt')", None),
    "numpy_at_the_stop": ("import numpy; train(''); numpy.save('out/last.npy', 1)", None),
}


def test_advice_ignores_a_framework_that_is_only_imported(scripts):
    scripts.write(STOPPED_SCRIPT, "sys.modules['lightning.pytorch'] = sys; build(0); train('')")
    assert "lockstep.should_stop()" in scripts.run(status=75)


@pytest.mark.parametrize("saves", LOSSES)
def test_a_stop_reports_the_lost_steps(scripts, saves):
    script, warning = LOSSES[saves]
    scripts.write(STOPPED_SCRIPT, "build(0)", script)
    scripts.run(status=75)
    assert [warning in line for line in scripts.warnings()] == ([True] if warning else [])

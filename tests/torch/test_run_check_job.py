"""`lockstep check` says whether a job can run, and its hints work for the script in question."""

import pytest
import torch

SCRIPT = """
import argparse, os, subprocess, sys, torch
out, extra, loading = "out", None, dict()
{start}
os.makedirs(out, exist_ok=True)
torch.manual_seed(0)
model = torch.nn.Linear(8, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
first = 0
if os.path.exists(out + "/last.pt"):
    state = torch.load(out + "/last.pt", **loading)
    model.load_state_dict(state["model"])
    first = state["step"]
for step in range(first, 30):
    optimizer.zero_grad()
    model(torch.full((4, 8), step / 30)).square().mean().backward()
    optimizer.step()
    if step % 5 == 4:
        state = dict(model=model.state_dict(), optimizer=optimizer.state_dict(), step=step + 1)
        torch.save(dict(state, extra=extra), out + "/last.pt")
"""
IN_A_JOB = """
out = "version_" + os.environ["SLURM_JOB_ID"]
assert os.environ["SLURM_PROCID"] == os.environ["RANK"]
assert os.environ["SLURM_NTASKS"] == os.environ["WORLD_SIZE"]
assert os.environ.get("SLURM_RESTART_COUNT") == ("1" if os.path.exists(out) else None)
"""
CANNOT = "the script does not resume, so a job cannot continue after a requeue"


def write(directory, start):
    (directory / "train.py").write_text(SCRIPT.format(start=start))


def test_single_process_script_with_periodic_saves_passes_in_one_job(check, tmp_path):
    write(tmp_path, IN_A_JOB + "assert os.environ['WORLD_SIZE'] == '1'")
    lines = check("--", "train.py")
    assert lines["script"] == ["train.py, on 1 rank"] and "give the job one rank" in lines["log"]
    assert "does not save on the stop signal" in lines["note"][-2]
    assert lines["note"][-1] == "the script resumes exactly, so a job can run"
    assert lines["verdict"] == ["no problem found"]


def test_skipped_item_makes_the_verdict_incomplete_with_exit_code_0(check, tmp_path):
    write(tmp_path, "scaler = torch.cuda.amp.GradScaler(enabled=False)")
    lines = check("-n1", "--", "train.py", status=0)
    assert lines["skipped"] == ["gradient scaler: it is disabled in this run"], lines["log"]
    assert lines["verdict"] == ["incomplete: 1 item(s) could not be checked"]


def test_result_is_printed_before_the_next_launch_starts(check, tmp_path):
    """The check prints to a file, and the restart fails unless that already has the first
    result."""
    copy = tmp_path.parent / f"{tmp_path.name}.log"
    wrapper = "bash", "-c", f'"$@" >{copy}; status=$?; cat {copy}; exit $status', "bash"
    start = (
        f"assert ('on 1 rank' in open('{copy}').read()) or 'SLURM_RESTART_COUNT' not in os.environ"
    )
    write(tmp_path, start)
    assert check("-n1", "--", "train.py", wrapper=wrapper)["verdict"] == ["no problem found"]


def test_script_that_refuses_the_directory_of_its_job_fails(check, tmp_path):
    write(tmp_path, IN_A_JOB + "os.mkdir(out)")
    lines = check("-n1", "--", "train.py", status=2)
    assert "a requeued job keeps its arguments and its SLURM_JOB_ID" in lines["log"]
    assert lines["note"] == [CANNOT]


def test_script_that_ignores_the_stop_signal_gets_no_promise(check, tmp_path):
    write(tmp_path, "import signal; signal.signal(signal.SIGTERM, lambda *_: None)")
    assert "a job can run" not in check("-n1", "--", "train.py", status=1)["log"]


def test_distributed_script_that_fails_on_two_ranks_does_not_pass_on_one(check, tmp_path):
    joining = "torch.distributed.init_process_group('gloo')"
    write(tmp_path, f"assert os.environ['WORLD_SIZE'] == '1'\n{joining}")
    lines = check("--", "train.py", status=2)
    assert lines["script"] == ["train.py, on 2 ranks"] and "pass -n 1" in lines["log"]
    assert lines["note"][-1].startswith("the check could not show whether a job would continue")


@pytest.mark.parametrize("is_explicit", [True, False])
def test_hint_for_weights_only_names_the_variable_only_if_that_works(check, tmp_path, is_explicit):
    if torch.__version__ < "2.6" and not is_explicit:
        pytest.skip("this PyTorch loads any object by default")
    loading = "loading = dict(weights_only=True)" if is_explicit else ""
    write(tmp_path, f"extra = argparse.Namespace()\n{loading}")
    log = check("-n1", "--", "train.py", status=2)["log"]
    assert ("TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD" in log) != is_explicit
    assert ("hint: for checkpoints that you trust, pass weights_only=False" in log) == is_explicit
    if not is_explicit:
        check("-n1", "--", "train.py", env={"TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD": "1"})

"""What the terminal shows of a script's run: few lines under `auto`, and only usable remedies."""

import pytest
import torch
from scripted import DDP_SCRIPT
from test_run_attached import start_ranks
from test_run_sharding import FSDP

pytestmark = pytest.mark.skipif(torch.__version__ < "2.9", reason="cannot trace gradients")
SLOW_LINK = "--set=debug.link=2Mbit,50us"


def own_lines(text):
    return [each for each in text.splitlines() if each.startswith("lockstep: ")]


@pytest.mark.parametrize("style", ["ddp", "fsdp"])
def test_auto_prints_six_short_lines_and_logs_the_details(scripts, style):
    ddp = DDP_SCRIPT + "for _ in range(32): step()"
    scripts.write(ddp if style == "ddp" else FSDP.replace("else 8", "else 32"))
    scripts.run("--set=compress.name=auto", SLOW_LINK, ranks=2)
    lines = own_lines(scripts.terminal)
    assert len(lines) <= 6 and max(map(len, lines)) < 160, lines
    assert "the details are in run/rank-0.log" in lines[0] and "auto selects int" in lines[1]
    assert "this run has sent" in scripts.terminal and "the results are in run" in lines[-1]
    for detail in "step 1 ended after", "a simulated link of":
        assert detail in scripts.log and detail not in scripts.terminal
    if style == "fsdp":
        assert "FSDP's weights" in scripts.log and "gradient accumulation" not in scripts.log


def test_script_that_accumulates_is_not_advised_to(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        for _ in range(16):
            with model.no_sync():
                model(torch.randn(16, 64)).sum().mul(0).backward()
            step()
        """,
    )
    scripts.run("--set=debug.link=10Mbit,50us", ranks=2)
    assert "verdict: communication" in scripts.log and "accumulation" not in scripts.log


def test_attached_ranks_get_advice_for_the_variable(scripts):
    scripts.write(
        DDP_SCRIPT.replace("DDP(net)", "net").replace(
            "    optimizer.step()",
            "    dist.all_reduce(net[0].weight.grad.clamp_(-1, 1))\n    optimizer.step()",
        ),
        "for _ in range(24): step()",
    )
    log, _ = start_ranks(scripts.path, *[{"LOCKSTEP": "int8"}] * 2)
    assert "collectives.gradients=train.py:" in log and " in LOCKSTEP" in log and "--set" not in log


@pytest.mark.parametrize("is_brief", [False, True])
def test_remedy_is_given_once_and_a_fault_is_never_hidden(scripts, is_brief):
    scripts.write(
        f"is_brief = {is_brief}",
        """
        import os
        from lockstep._run.output import Output
        from lockstep._run.timing.verdict_lines import VerdictLines, VerdictPrinter

        output = Output(os.open("log", os.O_WRONLY | os.O_CREAT), is_brief)
        printer = VerdictPrinter(output)
        output.remark("selection", "a selection", "a selection")
        for cause in "communication", "data", "communication", "data":
            finding, remedy = f"{cause}: {'long ' * 40}", "first; second"
            verdict = VerdictLines(cause, 0.5, "", remedy, finding, f"{finding}Remedy: {remedy}")
            printer.print(verdict, is_final=False)
        output.detail("warning: it is shown")
        """,
    )
    terminal, whole = scripts.mpirun(1), (scripts.path / "log").read_text()
    assert terminal.count("Remedy: first") == whole.count("Remedy: first; second") == 2
    assert "verdict: data" in terminal and "it is shown" in terminal
    assert len(own_lines(terminal)) == (4 if is_brief else 6) and len(own_lines(whole)) == 6

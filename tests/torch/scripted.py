"""A directory in which scripts run under `lockstep run` and, for comparison, under torchrun."""

import json
import textwrap
from pathlib import Path

import torch
import torch._dynamo  # torch.optim imports it; this way the fork server has it too
import torch.distributed.run
from conftest import PROGRAM, launch, require_on_time

SCRIPTS = Path(__file__).parent / "scripts"
# The start of a script. It trains with `step()`.
DDP_SCRIPT = """
import os, signal, sys, time
import torch, torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel as DDP
dist.init_process_group("gloo")
rank = dist.get_rank()
torch.manual_seed(0)
net = torch.nn.Sequential(torch.nn.Linear(64, 96), torch.nn.Tanh(), torch.nn.Linear(96, 64))
model = DDP(net)
optimizer = torch.optim.SGD(net.parameters(), lr=0.5)
torch.manual_seed(rank)

def step():
    x = torch.randn(16, 64)
    loss = (model(x) - x).square().mean()
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    return loss.item()
"""


def require_step_within(run, limit_ms):
    """Requires that the machine has kept the mean time of the run's timed steps below a limit."""
    lines = map(json.loads, (run / "metrics.jsonl").read_text().splitlines())
    times = [line["step_ms"] for line in lines if "step_ms" in line and line["step"] > 3]
    mean_ms = sum(times) / len(times)
    require_on_time(mean_ms < limit_ms, f"a step took {mean_ms:.0f} ms, over {limit_ms:.0f} ms")


def compare_handles(scripts, device, order):
    """Asserts that Lockstep's handles give what PyTorch's give. Returns the uses that it tried."""
    script = SCRIPTS / "handles.py", device, order
    scripts.torchrun(*script, "plain", ranks=2)
    settings = "debug.link=100Gbit,1us", "compress.name=int8", "collectives.lossless=true"
    scripts.run(*(f"--set={each}" for each in settings), *script, "own", ranks=2)
    for plain, own in zip(scripts.saved("plain", 2), scripts.saved("own", 2)):
        for use, (total, gathered, modules) in own[0].items():
            assert all(each.startswith("lockstep") for each in modules), use
            torch.testing.assert_close(total, plain[0][use][0], rtol=0.02, atol=0, msg=use)
            assert torch.equal(gathered, plain[0][use][1]), use
        for expected, answers in zip(plain[1:], own[1:]):
            assert "boxed" in expected and expected.items() <= answers.items()
    return own[0]


class Scripts:
    def __init__(self, path, python):
        self.path, self.python, self.log = path, python, ""

    def write(self, *parts):
        (self.path / "train.py").write_text("\n".join(map(textwrap.dedent, parts)))

    def write_engine(self, text):
        """Writes a stand-in for the module deepspeed.runtime.engine."""
        package = self.path / "deepspeed/runtime"
        package.mkdir(parents=True)
        for directory in package, package.parent:
            (directory / "__init__.py").touch()
        (package / "engine.py").write_text(textwrap.dedent(text))

    def run(self, *arguments, **options):
        """`arguments` are options of the command, and then the script, if it is not train.py.
        `log` has the output. Under `auto`, `terminal` has that, and `log` the ranks' whole logs."""
        earlier = self._rank_logs()
        named = any(str(each).endswith(".py") or each == "-m" for each in arguments)
        command = [PROGRAM, "run", "--python", self.python, "--run-dir", "run", *arguments]
        self.log = launch(command + ([] if named else ["train.py"]), self.path, **options)
        self.terminal = self.log
        if "; the details are in " in self.terminal:
            logs = self._rank_logs().items()
            self.log = "".join(text[len(earlier.get(path, "")) :] for path, text in logs)
        return self.log

    def _rank_logs(self):
        paths = sorted(filter(Path.is_file, self.path.glob("run/rank-*.log")))
        return {each: each.read_text(errors="replace") for each in paths}

    def torchrun(self, *arguments, ranks, env=None):
        options = [
            f"--nproc-per-node={ranks}",
            "--standalone",
            "--local-addr=127.0.0.1",
            "--no-python",
            self.python,
        ]
        return launch(
            [self.python, torch.distributed.run.__file__, *options, *arguments], self.path, env=env
        )

    def mpirun(self, ranks):
        return launch([self.python, "train.py"], self.path, ranks=ranks)

    def read(self, name):
        text = (self.path / "run" / name).read_text()
        return (
            [json.loads(line) for line in text.splitlines()]
            if name.endswith(".jsonl")
            else json.loads(text)
        )

    def saved(self, name, ranks):
        return [torch.load(self.path / f"{name}.{rank}") for rank in range(ranks)]

    def warnings(self):
        return [line for line in self.log.splitlines() if "lockstep: warning" in line]

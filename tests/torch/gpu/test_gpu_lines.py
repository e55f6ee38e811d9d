"""On a GPU, the verdict names the line that leaves it idle, and not the one at which the host waits
for it."""

import pytest
from conftest import with_growing_margin
from scripted import require_step_within

SCRIPT = """
import time, simulated_gpu as gpu, torch
net = torch.nn.Linear(8, 8).cuda()
optimizer = torch.optim.SGD(net.parameters(), 0.01)
x = torch.ones(4, 8, device="cuda")
def forward():
    return net(x).float().square().mean()
"""


def test_waiting_for_the_gpu_is_no_slow_line(scripts):
    def attempt(factor):
        scripts.write(
            SCRIPT,
            f"""
            for _ in range(20):
                loss = gpu.taking({50 * factor}, forward())
                loss.backward()
                optimizer.step()
                loss.item()
                time.sleep({0.07 * factor})
            """,
        )
        (scripts.path / "run/metrics.jsonl").unlink(missing_ok=True)
        scripts.run()
        require_step_within(scripts.path / "run", 1.15 * 120 * factor)
        verdict = scripts.read("summary.json")["verdict"]
        source = (scripts.path / "train.py").read_text().splitlines()
        assert verdict["cause"] == "other", verdict
        assert [source[each["line"] - 1].strip() for each in verdict["lines"]] == [
            f"time.sleep({0.07 * factor})"
        ]
        assert verdict["lines"][0]["ms"] == pytest.approx(70 * factor, rel=0.25)
        assert ["without TF32" in each for each in verdict["observations"]] == [True]

    with_growing_margin(attempt)


@pytest.mark.parametrize(
    "remedy",
    [
        "torch.set_float32_matmul_precision('high')",
        "net.forward = torch.autocast('cuda', torch.bfloat16)(net.forward)",
    ],
)
def test_tf32_is_not_missed_if_it_is_enabled_or_under_autocast(scripts, remedy):
    scripts.write(
        SCRIPT,
        remedy,
        "for _ in range(15):\n    forward().backward()\n    optimizer.step()\n    "
        "torch.cuda.synchronize()",
    )
    scripts.run()
    verdict = scripts.read("summary.json")["verdict"]
    assert verdict["observations"] == [] and "too few" not in verdict["text"]

"""The report after a GPU's out-of-memory error, and a run's GPU-hours and energy."""

import re

import pytest

# The weights have 16 MiB. Blocks of this size get their own segments in PyTorch's allocator.
START = """
import ctypes, os, time, torch, simulated_gpu as gpu
torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
model = torch.nn.Linear(2048, 2048, bias=False, device="cuda")
optimizer = torch.optim.AdamW(model.parameters(), foreach=False)
kept = []

def mib(size):
    return torch.empty(size << 18, device="cuda")

def step(during=lambda: None):
    loss = (model.weight[0, :4] ** 2).sum()
    kept_for_backward = during()
    loss.backward()
    optimizer.step()
"""
WATTS = 250  # of each simulated GPU


@pytest.mark.parametrize(
    "total_mib, ending, remedy",
    [
        (
            300,
            "step(); step(lambda: [mib(50) for _ in range(9)])",
            "Activations need the most: lower the batch size",
        ),
        (60, "step()", "The model's state needs the most.* FSDP2"),
        (
            300,
            "for _ in range(99): step(); kept.append(mib(20))",
            "between steps has grown by at least 120.0 MiB",
        ),
        (
            300,
            "step(); ctypes.CDLL(None).cudaMalloc(ctypes.byref(ctypes.c_void_p()), "
            "ctypes.c_size_t(150 << 20)); mib(99)",
            "CUDA contexts 150.0 MiB.* Other processes hold much",
        ),
        (
            300,
            "step(); torch.cuda.empty_cache(); mib(200); kept = [mib(20) for _ in "
            "range(10)][::2]; mib(60)",
            "fragmented: set PYTORCH_CUDA_ALLOC_CONF",
        ),
    ],
    ids=["activations", "state", "leak", "others", "fragments"],
)
def test_a_full_gpu_is_divided_and_gets_the_remedy_that_fits(scripts, total_mib, ending, remedy):
    scripts.write(START, f"gpu.configure(memory_mib={total_mib})", ending)
    hint = re.search("hint: (.*)", scripts.run(status=5))[1]
    assert re.search(remedy, hint), hint
    assert hint.startswith(
        f"of the GPU's {total_mib}.0 MiB, weights take 16.0 MiB, gradients 16.0 MiB"
    )
    assert total_mib == 60 or "optimizer state 32.0 MiB" in hint


def test_only_the_gpus_of_the_ranks_count_for_hours_and_energy(scripts):
    scripts.write(START, "step(); time.sleep(2)")
    log = scripts.run("-n", 2)
    usage = scripts.read(".usage/node-0.json")
    assert usage["gpus"] == 2
    assert float(re.search(r"cost ([\d.]+) GPU-hours", log)[1]) == pytest.approx(
        2 * usage["seconds"] / 3600, rel=0.02
    )
    watt_hours = float(re.search(r"energy ([\d.]+) Wh for the GPUs", log)[1])
    assert 2 * WATTS * 2 <= watt_hours * 3600 <= 2 * WATTS * usage["seconds"] * 1.01

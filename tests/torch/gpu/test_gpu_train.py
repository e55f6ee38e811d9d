"""`lockstep train net.py` with a GPU per rank and NCCL. It needs a build for GPUs; see
.ci/stage/simulated-gpu."""

import json
import re

import pytest
from harness import Plain, assert_weights, overrides

OWN_GPUS = "transport.name=nccl", "device.cuda.share=false"


@pytest.mark.parametrize(
    "ranks, settings",
    [(4, []), (3, ["allreduce.name=ring", "batch.microbatch=2"]), (2, ["optimizer.shard=true"])],
    ids=["library", "ring_with_accumulation", "sharded"],
)
def test_a_model_file_trains_to_the_weights_of_a_plain_loop(project, ranks, settings):
    project.train(*OWN_GPUS, *settings, ranks=ranks)
    assert_weights(project.weights(), Plain(project).train())


def test_a_steady_step_waits_only_for_earlier_steps_and_copies_no_gradient(project):
    project.write(
        """
        import json, sys, simulated_gpu as gpu
        counted = {}

        def loss(model, batch, task=None):
            if task and task.step in (20, 60):
                counted[task.step] = gpu.counters(counted.get(20))
            if task and task.step == 60:
                sys.stdout.write(f"counted {json.dumps({**counted[60], 'contexts': gpu.contexts()})}\\n")
            return F.cross_entropy(model(batch[0]), batch[1])
        """
    )
    project.train(*OWN_GPUS, "train.steps=70", "model.torch.args={width: 4096}", ranks=2)
    counted = json.loads(re.findall(r"counted (\{.*\})", project.log)[0])
    assert counted["host_waits"] == 0 and counted["pacing_waits"] <= 2 * 40
    assert counted["bytes_to_host"] < 40 * 1024 and len(counted["contexts"]) == 1


@pytest.mark.parametrize(
    "settings",
    ["train.clip_norm=0.05", "sync.name=local_sgd sync.period=2", "sync.name=diloco sync.period=2"],
)
def test_the_order_of_the_streams_changes_no_bit(lockstep, tmp_path, settings):
    """With NCCL the host does not wait for an all-reduce, so only the waits between streams order
    it."""
    small = (
        "model={name: mlp, mlp: {hidden: [8, 8]}}",
        "batch.global=8",
        "train={steps: 4, epochs: 0}",
        "run.log_every=1",
    )
    device = (
        "device={name: cuda, cuda: {graph: 'off', tune: false}}",
        "exchange.first_bucket_mib=0.0001",
    )
    options = overrides(
        [*small, *device, "exchange.bucket_mib=0.0001", "transport.name=nccl", *settings.split()]
    )
    results = []
    for order in "immediate", "deferred":
        lockstep(
            "train",
            "quickstart",
            "--run-dir",
            order,
            *options,
            ranks=2,
            env={"SIMULATED_GPU_ORDER": order},
        )
        lines = map(json.loads, (tmp_path / order / "metrics.jsonl").read_text().splitlines())
        summary = json.loads((tmp_path / order / "summary.json").read_text())
        results.append(
            (summary["parameter_hash"], [line["loss"] for line in lines if line["event"] == "step"])
        )
    assert results[0] == results[1]

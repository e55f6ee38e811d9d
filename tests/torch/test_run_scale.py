"""`lockstep scale -- SCRIPT`, and `lockstep report` on the run of a script."""

import csv
import importlib
import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
import torch._dynamo  # torch.optim imports it; this way the fork server has it too
from conftest import PROGRAM
from scripted import DDP_SCRIPT

MLP = """
model: {name: mlp, mlp: {hidden: [32]}}
data: {files: [noise.h5]}
batch: {global: 16}
train: {epochs: 8}
"""


@pytest.fixture(autouse=True)
def script(tmp_path):
    shutil.copy(Path(__file__).with_name("scaled_script.py"), tmp_path / "train.py")


@pytest.fixture
def scale(lockstep, warm_python):
    options = ["--python", warm_python, "--repeat", "1", "--steps", "30", "--output", "study"]
    return lambda arguments, **more: lockstep("scale", *options, *arguments.split(), **more)


@pytest.fixture
def scale_mlp(lockstep, tmp_path):
    """Studies a small built-in model."""
    sizes = "--side=32 --channels=4 --classes=3 --train=128 --test=16".split()
    lockstep("data", "generate", "noise_images", "--output=noise.h5", *sizes)
    (tmp_path / "mlp.yaml").write_text(MLP)
    options = "--repeat 1 --steps 30 --output study".split()
    return lambda arguments: lockstep("scale", "mlp.yaml", *options, *arguments.split())


def rows(tmp_path):
    return list(csv.DictReader((tmp_path / "study/scaling.csv").read_text().splitlines()))


def test_unchanged_script(scale, lockstep, tmp_path):
    said = scale("--ranks 1,3 -- train.py --record launches", env={"OMP_NUM_THREADS": ""})
    assert (tmp_path / "launches").read_text() == "1 6 1\n3 6 1\n"
    one, three = rows(tmp_path)
    assert float(three["speedup"]) == pytest.approx(
        3 * float(one["step_ms"]) / float(three["step_ms"]), rel=1e-4
    )
    assert [three[key] for key in ("mode", "nodes", "global_batch", "samples_per_s")] == [
        "weak",
        "1",
        "",
        "",
    ]
    said = " ".join(said.split())
    assert "input sizes agree" in said and "invalid" not in said and "alone" not in said
    assert "samples/s" not in lockstep("report", "study")
    lockstep("forecast", "study", "--ranks", "3,8", "--json", "forecast.json")
    measured, larger = json.loads((tmp_path / "forecast.json").read_text())["rows"]
    assert measured["step_ms"] >= 0.999 * float(three["step_ms"]) and larger["global_batch"] is None
    assert "needs the script's batch size" in lockstep(
        "forecast", "study", "--mode", "strong", status=2
    )

    said = scale("--ranks 1,3 --mode strong -- train.py --record launches")
    said = " ".join(said.split())
    assert "The speed-ups are invalid" in said and "round 1/1" not in said
    assert "its command was" in scale("--ranks 1,3 -- train.py", status=2)
    with (tmp_path / "train.py").open("a") as file:
        file.write("\n")
    assert "has been edited" in scale("--ranks 1,3 -- train.py --record launches", status=2)


def test_divided_batch_is_strong_scaling(scale, tmp_path):
    said = scale("--ranks 1,2 -- -m train --accumulate 4 --compile")
    one, two = rows(tmp_path)
    assert two["mode"] == "strong" and "invalid" not in said
    assert float(two["speedup"]) == pytest.approx(
        float(one["step_ms"]) / float(two["step_ms"]), rel=1e-4
    )


def test_rule_is_timed_over_whole_periods_and_the_bytes_are_counted(scale, lockstep, tmp_path):
    """On this link, the all-reduce of 265 kB takes 0.1 s, and a step without it next to nothing."""
    script = DDP_SCRIPT.replace("96", "512") + "for _ in range(99): step()"
    (tmp_path / "ddp.py").write_text(script)
    said = scale(
        "--ranks 2 --set debug.link=20Mbit,50us --set sync.period=12 --sweep "
        "sync.name=bulk,diloco -- ddp.py"
    )
    bulk, diloco = rows(tmp_path)
    exact = 4 * (2 * 64 * 512 + 512 + 64)
    assert float(bulk["wire_bytes_per_step"]) == pytest.approx(exact, rel=0.005)
    assert float(bulk["link_ms"]) == pytest.approx(1e3 * 8 * exact / 20e6, rel=0.01)
    assert float(diloco["wire_bytes_per_step"]) == pytest.approx(exact / 12, rel=0.02)
    assert float(diloco["step_ms"]) > 1e3 * 8 * exact / 20e6 / 12
    said = " ".join(said.split())
    assert "MB sent" in said and "rests on throughput only" in said
    lockstep("report", "study", "--output", "breakdown.svg")
    assert "waits of a rule" in (tmp_path / "breakdown.svg").read_text()


METHODS = """
def gather(state, bucket):
    parts = [bucket.buffer().half() for _ in range(3)]
    dist.all_gather(parts, bucket.buffer().half())
    if sys.argv[1] == "gloo":
        dist.all_reduce(torch.ones(1), dist.ReduceOp.MAX)
    result = torch.futures.Future()
    result.set_result(torch.stack(parts).float().mean(0))
    return result
if sys.argv[1] == "rule":
    model = net
elif sys.argv[1] != "ddp":
    model.register_comm_hook(None, gather)
for number in range(99):
    step()
    for each in net.parameters() if sys.argv[1] == "rule" and number % 7 == 0 else ():
        dist.all_reduce(each.data, dist.ReduceOp.AVG)
"""


def test_bytes_of_a_scripts_own_methods_are_counted_or_absent(scale, tmp_path):
    (tmp_path / "own.py").write_text(DDP_SCRIPT.replace("96", "512") + METHODS)
    link = "--ranks 3 --set debug.link=100Mbit,50us --set allreduce.name=ring"
    said = scale(f"{link} --sweep method=ddp,hook,rule,gloo -- own.py {{method}}")
    ddp, hook, rule, gloo = rows(tmp_path)
    size = 4 * (2 * 64 * 512 + 512 + 64)
    for row, sent in (ddp, 4 / 3 * size), (hook, size), (rule, 4 / 3 * size / 7):
        assert float(row["wire_bytes_per_step"]) == pytest.approx(sent, rel=0.02)
        assert float(row["step_ms"]) > 0.9 * 1e3 * 8 * sent / 100e6
    assert gloo["wire_bytes_per_step"] == gloo["link_ms"] == ""
    assert "Some bytes are not given, because those of NCCL, Gloo" in " ".join(said.split())
    assert "does not delay allreduce, which Gloo executes" in " ".join(said.split())
    assert "write {metod} in" in scale("--ranks 2 --sweep metod=a,b -- own.py {method}", status=2)
    assert "which the study sets" in scale("--ranks 2 --sweep seed=1,2 -- own.py {seed}", status=2)


def test_busiest_rank_of_a_tree_and_its_time_on_the_link(scale_mlp, tmp_path):
    scale_mlp("-n 4 --set allreduce.name=tree --set debug.link=1Gbit,0us")
    (row,) = rows(tmp_path)
    most, mean = float(row["wire_bytes_per_step"]), float(row["mean_wire_bytes_per_step"])
    assert most == pytest.approx(4 / 3 * mean, rel=0.01)
    assert 1 <= float(row["link_ms"]) / (1e3 * 8 * most / 1e9) < 2.1


def test_steps_before_the_first_delayed_exchange_do_not_lower_the_bytes(scale_mlp, tmp_path):
    settings = "--set allreduce.name=ring --set sync.name=delayed"
    scale_mlp(f"-n 2 {settings} --sweep sync.delayed.steps=1,13")
    short, long = (float(row["wire_bytes_per_step"]) for row in rows(tmp_path))
    assert long == pytest.approx(short, rel=0.01)


RARE_STATE = "-n 3 --set allreduce.name=ring --set sync.name=local_sgd --set compress.name=int8"


def test_bytes_include_the_rare_average_of_the_optimizers_state(scale_mlp, lockstep, tmp_path):
    settings = f"{RARE_STATE} --set optimizer=sgd --set batch.global=24"
    scale_mlp(settings)
    long = "--set train.epochs=0 --set train.steps=640 --run-dir long".split()
    lockstep("train", "mlp.yaml", *settings.split(), *long)
    sent = json.loads((tmp_path / "long/summary.json").read_text())["wire_bytes_total"] / 640
    assert float(rows(tmp_path)[0]["wire_bytes_per_step"]) == pytest.approx(sent, rel=0.05)


def test_bytes_of_a_script_include_its_optimizers_state_or_are_absent(scale, tmp_path):
    ending = """
optimizer = torch.optim.Adam(model.parameters())
for _ in range(int(sys.argv[1])): step()"""
    (tmp_path / "own.py").write_text(DDP_SCRIPT.replace("96", "512") + ending)
    said = scale(f"{RARE_STATE} --set sync.period=4 --sweep steps=200,40 -- own.py {{steps}}")
    long, short = rows(tmp_path)
    # Each period sends 25.9 % of the weights' bytes, and every 16th also two exact moments. So
    # early in a run, each one is audited as well, on 128 values of each of the four tensors.
    size = 4 * (2 * 64 * 512 + 512 + 64)
    period = 0.259 * size + 2 * size / 16 + 4 * 4 * 128
    assert float(long["wire_bytes_per_step"]) == pytest.approx(4 / 3 * period / 4, rel=0.02)
    assert short["wire_bytes_per_step"] == ""
    assert "the optimizer's state is averaged only every" in " ".join(said.split())


def test_timed_launch_sends_no_diagnosis_between_its_steps(scale, tmp_path):
    """Other runs update it every 3 s. Those bytes would count as the steps'."""
    ending = """
status = Path(sys.argv[1]).with_name("status.json")
while not status.exists():
    time.sleep(0.01)
first = status.read_text()
step()
time.sleep(4)
assert status.read_text() == first
for _ in range(99): step()"""
    (tmp_path / "own.py").write_text("from pathlib import Path" + DDP_SCRIPT + ending)
    scale("--ranks 2 -- own.py {run_dir}")
    assert float(rows(tmp_path)[0]["forward_ms"]) > 0  # from the diagnosis at the end


def test_placeholder_named_like_a_section_has_its_value_on_one_rank(scale, tmp_path):
    ending = "assert sys.argv[1] == 'top'\nfor _ in range(99): step()"
    (tmp_path / "own.py").write_text(DDP_SCRIPT + ending)
    scale("--ranks 1,2 --sweep compress=top -- own.py {compress}")


def test_edited_compressor_is_measured_again(scale, tmp_path):
    shutil.copy(Path(__file__).parent / "nets/compressors.py", tmp_path / "mine.py")
    (tmp_path / "ddp.py").write_text(DDP_SCRIPT.replace("96", "512") + "for _ in range(99): step()")
    command = "--ranks 2 --sweep compress.name=int8,mine.py:TopK -- ddp.py"
    scale(command)
    before = float(rows(tmp_path)[1]["wire_bytes_per_step"])
    (tmp_path / "mine.py").write_text((tmp_path / "mine.py").read_text().replace("// 100", "// 10"))
    scale(f"--minutes 0 {command}")
    assert float(rows(tmp_path)[1]["wire_bytes_per_step"]) == before
    assert scale(command).count("round 1/1") == 1
    more = 2 * 8 * (64 * 512 // 10 - 64 * 512 // 100)
    assert float(rows(tmp_path)[1]["wire_bytes_per_step"]) == pytest.approx(before + more, rel=0.02)


def test_edited_package_of_a_compressor_is_measured_again(scale, tmp_path):
    (tmp_path / "mine/sparse/topk").mkdir(parents=True)
    (tmp_path / "mine/__init__.py").write_text("KEPT = 100")
    code = (Path(__file__).parent / "nets/compressors.py").read_text().replace("// 100", "// KEPT")
    (tmp_path / "mine/sparse/topk/own.py").write_text(code + "from ... import KEPT")
    (tmp_path / "ddp.py").write_text(DDP_SCRIPT.replace("96", "512") + "for _ in range(99): step()")
    command = "--ranks 2 --set compress.name=mine/sparse/topk/own.py:TopK -- ddp.py"
    assert "keeping earlier launches" not in scale(command)
    before = float(rows(tmp_path)[0]["wire_bytes_per_step"])
    said = scale(command)
    assert "keeping earlier launches" in said and "round 1/1" not in said
    (tmp_path / "mine/__init__.py").write_text("KEPT = 10")
    scale(command)
    more = 2 * 8 * (64 * 512 // 10 - 64 * 512 // 100)
    assert float(rows(tmp_path)[0]["wire_bytes_per_step"]) == pytest.approx(before + more, rel=0.02)


def test_placeholders_and_sweep(scale, tmp_path):
    said = scale(
        "--ranks 1,2 --set batch.global=10 --sweep compress.name=none,int8 --forecast 4 "
        "-- train.py --batch-size {batch} --out {run_dir} --steps 20 --record launches"
    )
    assert (tmp_path / "launches").read_text() == "1 10 1\n2 5 1\n2 5 1\n"
    assert "Forecast for 4 ranks" in said and "calibrated the network" in said
    said = " ".join(said.split())
    assert "ended after 20 of 30 steps" in said and "invalid" not in said
    last = rows(tmp_path)[-1]
    assert (last["mode"], last["settings"]) == ("strong", "compress.name=int8")
    assert float(last["samples_per_s"]) == pytest.approx(1e4 / float(last["step_ms"]), rel=1e-4)


def test_script_without_steps_ends_the_study(scale, tmp_path):
    (tmp_path / "step").write_text("1000")
    said = scale("--ranks 1,2 -- train.py --out . --record launches", status=2)
    assert "without an optimizer step" in said and "{run_dir}" in said
    assert (tmp_path / "launches").read_text() == "1 6 1\n"


def test_ranks_that_train_alone(scale, tmp_path):
    scale("--ranks 2 --cpu-backend gloo -- train.py --alone")
    assert "each rank trained alone" in (tmp_path / "study/speedup.svg").read_text()
    assert (
        json.loads((tmp_path / "study/scaling.json").read_text())["points"][0]["algorithm"]
        == "gloo"
    )


@pytest.mark.parametrize(
    "arguments, message",
    [
        ("--forecast 8 -- train.py", "--forecast needs"),
        ("--mode both -- train.py", "--mode both must"),
        ("--set rate.peak=1 -- train.py", "'rate.peak=1' does not apply"),
        ("--sweep sync.name=bulk,gossip -- train.py", "sync.name 'gossip' does not apply"),
        ("-- train.py {batch}", "need a batch size"),
        ("--set batch.global=7 -- train.py {batch}", "do not divide"),
        ("-- absent.py", "does not exist"),
        ("quickstart -- train.py", "cannot have both"),
        ("--cpu-backend gloo quickstart", "applies only to a script"),
        # `--` may also precede a config.
        ("--repeat 0 --seeds 2 -- quickstart", "--repeat must"),
        ("--repeat 0 --seeds 2 -- net.py", "--repeat must"),
    ],
)
def test_rejected(lockstep, tmp_path, arguments, message):
    (tmp_path / "net.py").write_text("def model(task): ...\n")
    assert message in lockstep("scale", *arguments.split(), status=2)


def test_report_of_a_continued_run(lockstep, warm_python, tmp_path):
    for steps in 12, 9:
        lockstep("run", "--python", warm_python, "--run-dir", "run", "--steps", steps, "train.py")
    said = " ".join(lockstep("report", "run").split())
    assert "optimizer steps 21" in said and "script train.py" in said and "median step time" in said
    page = (tmp_path / "run/report.html").read_text()
    assert "Step time" in page and "Learning rate" in page
    assert (
        not any(claim in said + page for claim in ("samples/s", "samples<"))
        and "training loss" in said
    )
    shutil.copytree(tmp_path / "run", tmp_path / "other")
    assert "step_ms of other equals" in lockstep("report", "run", "other", "--compare")


def test_gpu_steps_are_timed_without_waiting(monkeypatch, tmp_path):
    """A mock GPU that is two steps behind the host, and takes 7 ms per step."""
    monkeypatch.syspath_prepend(PROGRAM.parent / "share/lockstep/python")
    step_log, events, waits = importlib.import_module("lockstep._run.progress.step_log"), [], []

    class Event:
        def __init__(self, enable_timing):
            self.index = len(events)

        def record(self, stream):
            events.append(self)

        def query(self):
            return self.index < len(events) - 2 or self in waits

        def synchronize(self):
            waits.append(self)

        def elapsed_time(self, end):
            assert self.query() and end.query()
            return 7.0 * (end.index - self.index)

    monkeypatch.setattr(torch.cuda, "Event", Event)
    monkeypatch.setattr(torch.cuda, "current_stream", lambda device: None)
    groups = [
        {
            "params": [SimpleNamespace(device=torch.device("cuda", 0))],
            "lr": torch.ones((), device="meta"),
        }
    ]
    world = SimpleNamespace(
        place=SimpleNamespace(rank=0, size=1), sum_floats=lambda values, tag: values
    )
    options = SimpleNamespace(name="train", steps=0, tensorboard=False, is_trial=False)
    progress = step_log.Progress(None, options, SimpleNamespace(rank=0, print=print), None)
    log = step_log.StepLog(tmp_path, world, options, progress)
    for step in range(1, 6):
        log.after_step(step, SimpleNamespace(param_groups=groups))
    log.flush()  # as the supervising thread does
    assert not waits and len((tmp_path / "metrics.jsonl").read_text().splitlines()) == 3
    log.wait_for_device()
    log.close("done", log.conclude(world))
    lines = map(json.loads, (tmp_path / "metrics.jsonl").read_text().splitlines())
    assert [line.get("step_ms") for line in lines] == [None, 7, 7, 7, 7]

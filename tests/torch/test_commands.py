"""Every command with a PyTorch model, on its own data and on HDF5 data."""

import re
import sys

import numpy
import pytest
import torch
from conftest import DEVICE, PROGRAM, launch
from harness import Plain, assert_weights, hashes, overrides

FROZEN = "def model(task): return network(nn.Linear(16, 16).requires_grad_(False))"


def assert_probabilities(rows, logits):
    actual = torch.tensor(
        [[value for _, value in sorted(row["probabilities"].items())] for row in rows]
    )
    torch.testing.assert_close(actual, logits.softmax(1).cpu(), rtol=0, atol=1e-4)


def write_hdf5(project, plain, target):
    with pytest.importorskip("h5py").File(project.path / "set.h5", "w") as file:
        for split in plain.splits:
            file[f"{split}/input"], file[f"{split}/{target}"] = (
                each.cpu().numpy() for each in plain.batch(split)
            )
    return "data.files=[set.h5]", "data.normalise=false"


@pytest.mark.basic
def test_a_python_file_trains_with_defaults(project):
    project(
        "train", "net.py", "--set", f"device.name={DEVICE}", "--set", "model.torch.args.width=5"
    )
    summary = project.read("runs/net-1/summary.json")
    assert (summary["steps"], summary["samples"], summary["parameters"]) == (20, 640, 53)
    assert (project.path / "runs/net-1/net.py").read_text() == (project.path / "net.py").read_text()
    project("report", "runs/net-1")
    assert "accuracy" in (project.path / "runs/net-1/report.html").read_text()


def test_the_task_has_shapes_and_typed_arguments(project):
    project.write("""
        def dataset(split, task): return list(zip(*pairs(task.args.split)))
        def model(task):
            print(task.input, task.target, task.classes, sorted(task.args.items()))
            return network()
    """)
    project.train(
        "model.torch.args={a: 1.0, b: [1, 2], c: {d: true}, e: '7', split: test}",
        "model.torch.args.a=1e-3",
    )
    assert (
        "(6,) () 3 [('a', 0.001), ('b', [1, 2]), ('c', {'d': True}), ('e', '7'), ('split', 'test')]"
        in project.log
    )


@pytest.mark.resident
@pytest.mark.basic
def test_evaluation_counts_each_sample_once(project):
    project.write("""
        def metrics(model, batch):
            right, chosen = model(batch[0]).argmax(1) == batch[1], batch[1] == 1
            return {"accuracy": right.float().mean(), "recall": (right[chosen].sum(), chosen.sum())}
    """)
    plain = Plain(project)
    x, y = plain.batch()
    right = (plain.train()(x).argmax(1) == y).float()
    expected = dict(
        accuracy=right.mean().item(),
        recall=right[y == 1].mean().item(),
        loss=plain.test_loss(),
        samples=101,
    )
    for result in project.train(ranks=2)["eval"], project.evaluate(), project.evaluate(ranks=3):
        assert result == pytest.approx(expected, rel=1e-5)


@pytest.mark.resident
@pytest.mark.parametrize("metric, step", [("accuracy", 5), ("other", 20)])
def test_the_best_checkpoint_follows_accuracy_or_else_the_loss(project, metric, step):
    project.write(
        f"def metrics(model, batch): return dict({metric}=F.cross_entropy(model(batch[0]), "
        "batch[1]))"
    )
    assert project.train("eval.every_steps=5")["best"]["step"] == step


@pytest.mark.resident
@pytest.mark.parametrize("name, samples", [("val", 101), ("unusual", 84)])
def test_the_evaluation_split_is_found(project, name, samples):
    project.write(
        "def dataset(s): return dict(train=[*zip(*pairs('train'))], "
        f"{name}=[*zip(*pairs('test'))]).get(s)"
    )
    assert project.train()["eval"]["samples"] == samples and "evaluating on the" in project.log
    assert "samples 101" in project("eval", "run", "--set", f"eval.split={name}")


@pytest.mark.resident
@pytest.mark.basic
def test_predict_a_split_an_array_and_own_inputs(project):
    project.train()
    plain = Plain(project)
    x = plain.batch()[0]
    logits = plain.train()(x)
    numpy.save(project.path / "x.npy", x.double().cpu().numpy())
    for source in "test", "x.npy":
        project("predict", "run", source, "-o", f"{source}.jsonl")
        assert_probabilities(project.read(f"{source}.jsonl"), logits)
    numpy.savetxt(project.path / "x.txt", x.cpu().numpy())
    assert "define inputs(path)" in project("predict", "run", "x.txt", status=3)
    project.write("""
        def dataset(split): raise FileNotFoundError("the training data is gone")
        def inputs(path): return (torch.tensor([float(word) for word in line.split()]) for line in open(path))
        def predict(model, batch): return ["abc"[i] for i in model(batch).argmax(1)]
    """)
    project("predict", "run", "x.txt", "-o", "own.jsonl", "--set", "model.torch.file=net.py")
    assert [row["prediction"] for row in project.read("own.jsonl")] == [
        "abc"[i] for i in logits.argmax(1)
    ]


def test_an_image_folder_from_another_directory(project):
    torchvision = pytest.importorskip("torchvision")
    for i in range(36):
        path = project.path / "photos" / ("train", "test")[i % 2] / "abc"[i % 3] / f"{i}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        torchvision.utils.save_image(torch.full((3, 1, 2), i / 36), path)
    project.write("""
        from torchvision import datasets, transforms
        def dataset(split): return datasets.ImageFolder(f"photos/{split}", lambda x: transforms.ToTensor()(x).flatten())
    """)
    whole = project.train(run="whole")
    project.train("train.steps=3")
    assert hashes(project.resume("train.steps=20", cwd="photos")) == hashes(whole)
    assert project.evaluate(cwd="photos") == pytest.approx(whole["eval"])
    project("predict", "../run", "test", "-o", "out.jsonl", cwd="photos")
    losses = [
        -numpy.log(row["probabilities"][row["file"].split("/")[1]])
        for row in project.read("photos/out.jsonl")
    ]
    assert numpy.mean(losses) == pytest.approx(whole["eval"]["loss"], rel=1e-3)
    (project.path / "photos/test/a").rename(project.path / "removed")
    assert "numbers its classes differently" in project("eval", "run", status=3)


def test_an_edited_or_deleted_file(project):
    (project.path / "sibling.py").write_text("FACTOR = 2\n")
    original, loss = (project.path / "net.py").read_text(), project.train()["eval"]["loss"]
    project.write(
        "import sibling\ndef loss(model, b): return sibling.FACTOR * F.cross_entropy(model(b[0]), "
        "b[1])"
    )
    assert project.evaluate()["loss"] == pytest.approx(loss) and "has changed" in project.log
    assert project.evaluate("model.torch.file=net.py")["loss"] == pytest.approx(2 * loss)
    assert "typo.py" in project("eval", "run", "--set", "model.torch.file=typo.py", status=2)
    resumed = project.resume("train.steps=21")
    assert "has changed" in project.log and resumed["eval"]["loss"] > 1.5 * loss
    assert (project.path / "run/net.py.1").read_text() == original
    (project.path / "net.py").unlink()
    assert project.evaluate(cwd="run") == pytest.approx(resumed["eval"])
    assert project.resume("train.steps=22")["steps"] == 22


@pytest.mark.resident
def test_export_formats_load_again(project):
    safetensors = pytest.importorskip("safetensors.torch")
    project.write(
        "def model(task): return network(*[nn.Linear(16, 16), nn.Tanh()] * 2, nn.BatchNorm1d(16))"
    )
    loss = project.train()["eval"]["loss"]
    for name in "out.safetensors", "out.h5", "out.pt":
        project("export", "run", name)
        assert f"loss {loss:.4f}" in project("eval", "net.yaml", "--weights", name)
    assert_weights(safetensors.load_file(project.path / "out.safetensors"), Plain(project).train())
    assert "exists" in project("export", "run", "out.pt", status=6)
    assert "not a transformers model" in project("export", "run", "out/", status=2)
    assert not list(project.path.glob("*partial*"))


@pytest.mark.basic
@pytest.mark.parametrize(
    "entry, settings", [("model", []), ("model_ema", ["init.prefix=model_ema"])]
)
def test_initial_weights_with_a_new_head_and_frozen_layers(project, entry, settings):
    project.write(FROZEN)
    plain = Plain(project)
    saved = {
        name: plain.net["network"](torch.nn.Linear(16, 16), outputs=7)
        for name in ("model", "model_ema")
    }
    torch.save(
        {"epoch": 3, **{name: each.state_dict() for name, each in saved.items()}},
        project.path / "start.pt",
    )
    project.train("init.weights=start.pt", *settings)
    plain.model[:3].load_state_dict(saved[entry][:3].state_dict())
    assert_weights(project.weights(), plain.train())
    assert "3.weight" in project.train(
        "init.weights=start.pt", "init.mismatch=refuse", run="strict", status=6
    )
    (project.path / "start.pt").unlink()
    for log in project("eval", "run", status=6), project.resume("train.steps=30", status=6):
        assert "frozen tensors '2.weight'" in log


def test_a_file_with_two_models_needs_a_prefix(project):
    plain = Plain(project)
    torch.save(
        {"student": plain.net["network"]().state_dict(), "teacher": plain.model.state_dict()},
        project.path / "two.pt",
    )
    command = "eval", "net.yaml", "--weights", "two.pt"
    assert "more than once" in project(*command, status=6)
    assert f"loss {plain.test_loss():.4f}" in project(*command, "--set", "init.prefix=teacher")


@pytest.mark.resident
def test_a_run_as_initial_weights_and_layers_that_the_config_freezes(project):
    plain = Plain(project)
    project.train(run="first")
    project.train("init.weights=first", 'optimizer.rates=["0.*=0"]')
    (project.path / "first").rename(project.path / "removed")
    plain.train()[0].requires_grad_(False).zero_grad()
    assert_weights(project.weights(), plain.train())
    assert project.resume("optimizer.rates=[]", "train.steps=22")["steps"] == 22


@pytest.mark.parametrize(
    "loss",
    ["", "def loss(model, b): return F.cross_entropy(model(b[0]), b[1])"],
    ids=["default", "own"],
)
def test_hdf5_classification(project, loss):
    plain = Plain(project)
    project.write("import h5py; del dataset", loss)
    summary = project.train(*write_hdf5(project, plain, "label"), "batch.microbatch=3", ranks=2)
    assert_weights(project.weights(), plain.train())
    x, y = plain.batch()
    for result in summary["eval"], project.evaluate(ranks=3):
        assert (
            result["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)
            and result["samples"] == 101
        )
        assert result["accuracy"] == pytest.approx(
            (plain.model(x).argmax(1) == y).float().mean().item()
        )
    numpy.save(project.path / "x.npy", x.cpu().numpy())
    project("predict", "run", "x.npy", "-o", "out.jsonl")
    assert_probabilities(project.read("out.jsonl"), plain.model(x))


@pytest.mark.parametrize("hdf5", [False, True], ids=["dataset", "hdf5"])
def test_class_weights_hold_over_the_global_batch(project, hdf5):
    plain, weight = Plain(project), torch.tensor([0.5, 7, 2], device=DEVICE)
    plain.loss = lambda batch: torch.nn.functional.cross_entropy(
        plain.model(batch[0]), batch[1], weight
    )
    if hdf5:
        project.write("del dataset")
    data = write_hdf5(project, plain, "label") if hdf5 else []
    summary = project.train(
        *data, "loss.softmax_cross_entropy.class_weights=[0.5,7,2]", "batch.microbatch=3", ranks=2
    )
    assert_weights(project.weights(), plain.train())
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)


@pytest.mark.parametrize("hdf5", [False, True], ids=["dataset", "hdf5"])
def test_multi_label_targets(project, hdf5):
    model = "def model(task): return network(outputs=3)"
    project.write(
        model, "def dataset(split): return [(x, (x[:3] > 0).float()) for x in pairs(split)[0]]"
    )
    plain = Plain(project)
    plain.loss = lambda batch: torch.nn.functional.binary_cross_entropy_with_logits(
        plain.model(batch[0]), batch[1]
    )
    if hdf5:
        project.write(model, "del dataset")
    data = write_hdf5(project, plain, "label") if hdf5 else []
    summary = project.train(*data, "loss=binary_cross_entropy", "batch.microbatch=3", ranks=2)
    assert_weights(project.weights(), plain.train())
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)
    assert ("auroc" in summary["eval"]) == hdf5
    x = plain.batch()[0]
    numpy.save(project.path / "x.npy", x.cpu().numpy())
    project("predict", "run", "x.npy", "-o", "out.jsonl")
    actual = [
        [value for _, value in sorted(row["probabilities"].items())]
        for row in project.read("out.jsonl")
    ]
    torch.testing.assert_close(
        torch.tensor(actual), plain.model(x).sigmoid().cpu(), rtol=0, atol=1e-4
    )


@pytest.mark.resident
@pytest.mark.parametrize("target", ["target", "mask"])
def test_hdf5_fields_and_masks(project, target):
    model = "def model(task): return nn.Conv2d(3, 3, 1)"
    label = "x.sin()" if target == "target" else "x.argmax(0).masked_fill(x[0] > x[1, 0, 0], -100)"
    project.write(
        model, f"def dataset(split): return [(x, {label}) for x in torch.randn(29, 3, 5, 7)]"
    )
    plain = Plain(project)
    if target == "target":
        plain.loss = lambda batch: (plain.model(batch[0]) - batch[1]).square().mean()
    project.write(model, "del dataset")
    summary = project.train(*write_hdf5(project, plain, target), "batch.microbatch=3", ranks=2)
    assert_weights(project.weights(), plain.train())
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)
    assert ("rmse" if target == "target" else "iou") in summary["eval"]


@pytest.mark.resident
def test_generate_continues_the_training_text(project):
    (project.path / "text.txt").write_text("abcde" * 400)
    project("data", "import", "text", "--input", "text.txt", "--output", "text.h5")
    project.write(
        "del dataset\ndef model(task): return nn.Embedding(task.classes, task.classes + 3)"
    )
    assert (
        project.train("data.files=[text.h5]", "data.context=8", "rate.peak=0.5")["eval"][
            "perplexity"
        ]
        < 1.5
    )
    assert "cdeabcde" in project("generate", "run", "-p", "ab", "-n", "8", "--temperature", "0")


@pytest.mark.basic
def test_dry_run_counts_flops_and_orders_gradients(project):
    log = project("train", "net.yaml", "--dry-run", "--set", "model.torch.args.width=100000")
    assert (
        f"{2 * 12 * 9e5 / 1e9:.3f} GFLOP forward, {2 * 12 * 12e5 / 1e9:.3f} GFLOP backward" in log
    )
    assert re.findall(r"^(\d)\.weight", log, re.MULTILINE) == ["2", "0"]
    assert not (project.path / "runs").exists()


def test_dry_run_cites_no_line_of_a_model_file_for_its_defaults(project, warm_python):
    settings = f"model.torch.python={warm_python}", "train.steps=5"
    log = project("train", "net.py", "--dry-run", *overrides(settings))
    assert "per_rank: 32  # automatic" in log and "epochs: 0  # automatic" in log
    assert "# net.py:" not in log


def test_forecast_doctor_and_slurm(project):
    assert "512" in project("forecast", "net.yaml", "--compute-ms", "10")
    assert "microbatches/s loaded" in project("doctor", "net.yaml")
    project.write("def model(task): raise ValueError('too large for a login node')")
    assert "too large" in project("doctor", "net.yaml", status=77)
    assert "#SBATCH" in project("slurm", "net.yaml", "--set", "device.name=cpu")


def test_scale(project):
    project(
        "scale", "net.yaml", "--ranks", "1,2", "--repeat", "1", "--steps", "30", "--output", "study"
    )
    assert "efficiency" in project.log and (project.path / "study/report.html").exists()


def test_a_piped_config_survives_the_restart_under_python(project):
    launch(
        [
            "bash",
            "-c",
            '"$0" train <(cat net.yaml) --steps 2 --run-dir run -s "model.torch.python=$1"',
            PROGRAM,
            sys.executable,
        ],
        project.path,
    )
    assert project.read("run/summary.json")["steps"] == 2

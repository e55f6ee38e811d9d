"""Runs a copy of each example, and checks the exported model with PyTorch, timm or transformers
alone."""

import json
import runpy
import shutil

import numpy
import pytest
import torch
import torch.nn.functional as F
from conftest import DEVICE, ROOT


@pytest.fixture
def train(lockstep, tmp_path):
    """Trains an example in the test's directory, and returns the final evaluation."""

    def run(name, steps, *settings, ranks=1):
        copy_example(name, tmp_path)
        options = [
            word for setting in (f"device={DEVICE}", *settings) for word in ("--set", setting)
        ]
        ranks = ranks if DEVICE == "cpu" else 1
        lockstep(
            "train", f"{name}.yaml", "--steps", steps, "--run-dir", "run", *options, ranks=ranks
        )
        return json.loads((tmp_path / "run/summary.json").read_text())["eval"]

    return run


@pytest.fixture(autouse=True)
def inference_on_one_thread():
    torch.set_num_threads(1)
    with torch.no_grad():
        yield


def copy_example(name, directory):
    for path in (ROOT / "examples" / name).iterdir():
        if path.suffix in (".py", ".yaml", ".jsonl"):
            shutil.copy(path, directory)


def read_rows(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


@pytest.mark.basic
def test_fno_dry_run(lockstep, tmp_path, warm_python):
    copy_example("fno", tmp_path)
    lockstep("data", "generate", "weather", "--train", 64, "--test", 8, "--output", "weather.h5")
    python = f"model.torch.python={warm_python}"
    assert "FLOP" in lockstep("train", "fno.yaml", "--dry-run", "--set", python)
    assert not (tmp_path / "runs").exists()


@pytest.mark.basic
def test_fno_beats_interpolation(train, lockstep, tmp_path):
    h5py = pytest.importorskip("h5py")
    reported = train("fno", 40, "eval.microbatches=4", ranks=2)
    lockstep("export", "run", "model.pt")
    model = runpy.run_path(str(tmp_path / "net.py"))["FourierOperator"](
        channels=4, width=16, modes=12, layers=3
    )
    model.load_state_dict(torch.load(tmp_path / "model.pt"))

    lockstep("eval", "run", "--predictions", "evaluated.h5")
    with h5py.File(tmp_path / "weather.h5") as file, h5py.File(tmp_path / "evaluated.h5") as subset:
        training, fields = (
            torch.tensor(file["train/image"][:]),
            torch.tensor(file["test/image"][subset["sample"][:]]),
        )
    deviation, mean = torch.std_mean(training, (0, 2, 3), keepdim=True)
    fields = (fields - mean) / deviation
    blurred = F.interpolate(F.avg_pool2d(fields, 4), scale_factor=4, mode="bilinear")
    assert F.mse_loss(model(blurred), fields).item() == pytest.approx(reported["loss"], rel=1e-3)
    assert reported["loss"] < 0.95 * F.mse_loss(blurred, fields)


def write_photos(root, count):
    from PIL import Image

    random = numpy.random.default_rng(count)
    for name, colour in ("blue", (0, 0, 150)), ("red", (150, 0, 0)):
        (root / name).mkdir(parents=True)
        for i in range(count):
            pixels = random.integers(100, size=(40 + i, 48, 3)) + colour
            Image.fromarray(pixels.astype("uint8")).save(root / name / f"{i}.jpg")


def test_timm_learns_an_image_folder(train, lockstep, tmp_path):
    timm = pytest.importorskip("timm")
    from torchvision.datasets import ImageFolder

    write_photos(tmp_path / "photos/train", 16)
    write_photos(tmp_path / "photos/test", 3)
    reported = train(
        "timm",
        20,
        "model.torch.args.pretrained=false",
        "model.torch.args.img_size=32",
        "batch.global=8",
    )
    lockstep("export", "run", "model.safetensors")

    model = timm.create_model(
        "resnet18.a1_in1k", num_classes=2, checkpoint_path=tmp_path / "model.safetensors"
    ).eval()
    transform = timm.data.create_transform(32, interpolation="bicubic", crop_pct=0.95)
    images, labels = torch.utils.data.default_collate(
        list(ImageFolder(tmp_path / "photos/test", transform))
    )
    assert F.cross_entropy(model(images), labels).item() == pytest.approx(
        reported["loss"], rel=1e-3
    )
    assert reported["accuracy"] == 1


def prompt_tokens(tokenizer, row):
    messages = [{"role": "user", "content": row["prompt"]}]
    return tokenizer.apply_chat_template(
        messages, add_generation_prompt=True, return_dict=True, return_tensors="pt"
    )


def response_loss(model, tokenizer, rows):
    """Returns the loss of transformers per response token. It evaluates one conversation at a time,
    and so needs no padding."""
    total = count = 0
    for row in rows:
        messages = [
            {"role": "user", "content": row["prompt"]},
            {"role": "assistant", "content": row["response"]},
        ]
        tokens = tokenizer.encode(
            tokenizer.apply_chat_template(messages, tokenize=False).rstrip(), return_tensors="pt"
        )
        labels = tokens.clone()
        labels[:, : prompt_tokens(tokenizer, row).input_ids.shape[1]] = -100
        length = (labels != -100).sum().item()
        total, count = total + model(tokens, labels=labels).loss.item() * length, count + length
    return total / count


def test_lora_export_has_the_reported_loss_in_transformers(train, lockstep, tmp_path):
    pytest.importorskip("peft")
    from transformers import AutoModelForCausalLM, AutoTokenizer

    try:
        base = AutoModelForCausalLM.from_pretrained(
            "HuggingFaceTB/SmolLM2-135M-Instruct", dtype=torch.float32
        )
    except OSError as error:
        pytest.skip(f"cannot download the model: {error}")
    reported = train("lora", 3)["loss"]
    lockstep("export", "run", "tuned/")
    tuned = AutoModelForCausalLM.from_pretrained(tmp_path / "tuned")
    tokenizer = AutoTokenizer.from_pretrained(tmp_path / "tuned")

    rows = read_rows(tmp_path / "validation.jsonl")
    before, after = (response_loss(model, tokenizer, rows) for model in (base, tuned))
    print(f"validation loss: base {before:.6f}, exported {after:.6f}, reported {reported:.6f}")
    assert after == pytest.approx(reported, rel=1e-4)
    assert after < 0.8 * before

    lockstep("predict", "run", "prompts.jsonl", "--output", "responses.jsonl")
    expected = []
    for row in read_rows(tmp_path / "prompts.jsonl"):
        prompt = prompt_tokens(tokenizer, row)
        response = tuned.generate(**prompt, max_new_tokens=32, do_sample=False)[
            0, prompt.input_ids.shape[1] :
        ]
        expected.append(tokenizer.decode(response, skip_special_tokens=True))
    assert (
        all(expected)
        and [row["prediction"] for row in read_rows(tmp_path / "responses.jsonl")] == expected
    )
    shutil.rmtree(tmp_path / "tuned")  # pytest would keep its 540 MB

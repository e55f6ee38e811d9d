"""Models of transformers get the weights of a plain PyTorch loop, and load back into
transformers."""

import pytest
import torch
from conftest import DEVICE
from harness import Plain, Project, assert_weights, hashes

transformers = pytest.importorskip("transformers")
PRELOADED = (
    transformers.ViTModel,
    transformers.ConvNextModel,
    transformers.BertModel,
    transformers.LlamaModel,
)
LANGUAGE_MODEL = "collate = padded; del loss"


@pytest.fixture(scope="module")
def plain(tmp_path_factory, warm_python):
    project = Project(tmp_path_factory.mktemp("plain"), warm_python)
    project.write(net="architectures")
    plain = Plain(project)
    initial = {name: each.clone() for name, each in plain.model.state_dict().items()}
    moved = [
        name
        for name, each in plain.train().state_dict().items()
        if (each - initial[name]).abs().max() > 0.02
    ]
    assert {name.split(".")[0] for name in moved} == set(plain.model)
    return plain


@pytest.mark.parametrize(
    "ranks, microbatch, recompute", [(1, 6, "blocks"), (2, 3, "none"), (3, 4, "none")]
)
def test_weights_equal_those_of_pytorch(project, plain, ranks, microbatch, recompute):
    project.write(net="architectures")
    summary = project.train(
        f"batch.microbatch={microbatch}", f"model.recompute={recompute}", ranks=ranks
    )
    assert "'bert.pooler.dense.weight'" in project.log and "not be exact" not in project.log
    assert summary["final_train_loss"] == pytest.approx(plain.last_loss.item(), rel=1e-4)
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-4)
    assert_weights(project.weights(), plain.model, 1e-4)


@pytest.mark.resident
def test_default_loss_counts_tokens_and_export_loads_in_transformers(project):
    tokenizer = "class tokenizer: save_pretrained = lambda path: (path / 'tokenizer.json').touch()"
    project.write(LANGUAGE_MODEL, tokenizer, "def model(task): return llama()", net="architectures")
    summary, plain = project.train("batch.microbatch=3", ranks=2), Plain(project)
    project("export", "run", "out/")
    assert_weights(
        transformers.LlamaForCausalLM.from_pretrained(project.path / "out").state_dict(),
        plain.train(),
    )
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)
    assert (project.path / "out/tokenizer.json").exists()


@pytest.mark.resident
def test_lora_with_reentrant_checkpointing_resumes_exactly_and_saves_only_adapters(project):
    h5py = pytest.importorskip("h5py")
    model = """
        def model(task):
            net = with_lora(llama())
            net.gradient_checkpointing_enable({"use_reentrant": True})
            net.enable_input_require_grads()
            return net
    """
    project.write(LANGUAGE_MODEL, model, net="architectures")
    whole = project.train("train.steps=6", run="whole", ranks=2)
    project.train("train.steps=3", ranks=2)
    assert hashes(project.resume("train.steps=6", ranks=2)) == hashes(whole)
    assert_weights(project.weights(), Plain(project).train(6))
    assert whole["wire_bytes_per_step"] < whole["parameters"]
    with h5py.File(project.path / "run/checkpoints/latest/shared.h5") as file:
        assert {
            name.split(".")[-2] for name in file["model/values"] if name != ":fingerprints"
        } == {"up", "down"}
    assert "transformers could not load" in project("export", "run", "out/", status=2)


@pytest.mark.resident
def test_peft_adapters_are_exported_merged_or_alone(project):
    peft = pytest.importorskip("peft")
    model = (
        "import peft\ndef model(task): return peft.get_peft_model(llama(), "
        "peft.LoraConfig(task_type='CAUSAL_LM'))"
    )
    project.write(LANGUAGE_MODEL, model, net="architectures")
    reported, plain = (
        pytest.approx(project.train("model.recompute=blocks")["eval"]["loss"], rel=1e-5),
        Plain(project),
    )
    assert plain.test_loss() != reported
    project("export", "run", "merged/")
    project("export", "run", "adapters/", "--format", "peft")
    merged = transformers.LlamaForCausalLM.from_pretrained(project.path / "merged")
    for loaded in (
        merged,
        peft.PeftModel.from_pretrained(plain.model.unload(), project.path / "adapters"),
    ):
        with torch.no_grad():
            assert loaded.to(DEVICE)(**plain.batch()).loss.item() == reported

"""Prediction and export for models that are not plain classifiers."""

import pytest
import torch
from harness import Plain

CLASSES = """
    class Named(torch.utils.data.TensorDataset):
        classes = ["a", "b", "c"]
"""
TAGS = "def dataset(split): return Named(x := pairs(split)[0], (x[:, :3] > 0).float())"
OUTPUTS = {
    "tags": (
        [TAGS, "def loss(model, b): return F.binary_cross_entropy_with_logits(model(b[0]), b[1])"],
        torch.sigmoid,
        "a sample can have several classes: applying sigmoid",
    ),
    "tags as probabilities": (
        [
            TAGS,
            "def model(task): return nn.Sequential(network(), nn.Sigmoid())",
            "def loss(model, b): return F.binary_cross_entropy(model(b[0]), b[1])",
        ],
        lambda output: output,
        "the model returns probabilities",
    ),
    "amounts": (
        ["def dataset(split): return Named(x := pairs(split)[0], x[:, :3])"],
        lambda output: output,
        "writing the output as it is",
    ),
    "one class": (
        ["def loss(model, b): return F.cross_entropy(model(b[0]), b[1])"],
        lambda output: output.softmax(1),
        "each sample has one class: applying softmax",
    ),
}


def predictions(project):
    h5py = pytest.importorskip("h5py")
    project("predict", "run", "test", "--output", "out.h5")
    with h5py.File(project.path / "out.h5") as file:
        return torch.from_numpy(file["probability" if "probability" in file else "prediction"][:])


@pytest.mark.resident
@pytest.mark.parametrize("case", OUTPUTS)
def test_predict_chooses_the_activation_from_the_targets(project, case):
    code, activation, message = OUTPUTS[case]
    project.write(CLASSES, *code)
    project.train("train.steps=1", "rate.peak=1e-9")
    plain = Plain(project)
    torch.testing.assert_close(
        predictions(project), activation(plain.model(plain.batch()[0])).detach().cpu()
    )
    assert message in project.log


def test_a_model_that_differentiates_in_forward_predicts(project):
    project.write("""
        class Forces(nn.Sequential):
            def forward(self, x):
                energy = super().forward(x.requires_grad_()).sum()
                return -torch.autograd.grad(energy, x, create_graph=self.training)[0]
        def model(task): return Forces(*network(outputs=1))
        def dataset(split): return [(x, -x) for x in pairs(split)[0]]
    """)
    project.train("train.steps=1", "rate.peak=1e-9")
    plain = Plain(project)
    torch.testing.assert_close(predictions(project), plain.model.eval()(plain.batch()[0]).cpu())


@pytest.mark.resident
@pytest.mark.basic
def test_entries_of_a_state_dict_that_are_not_tensors_load_and_export(project):
    project.write("""
        class Described(nn.Sequential):
            def state_dict(self, *args, **kwargs):
                state = super().state_dict(*args, **kwargs)
                state.update(_metadata={"width": 16, "range": torch.ones(2)}, version=3, activation=F.gelu)
                return state
            def load_state_dict(self, state, **options):
                return super().load_state_dict({k: v for k, v in state.items() if torch.is_tensor(v)}, **options)
        def model(task): return Described(*network())
    """)
    loss = project.train("train.steps=2")["eval"]["loss"]
    assert project.evaluate()["loss"] == pytest.approx(loss)
    weights, plain = project.weights(), Plain(project)
    assert (
        weights["version"] == 3
        and weights["_metadata"]["width"] == 16
        and "activation" not in weights
    )
    torch.testing.assert_close(weights["0.weight"], plain.train(2)[0].weight.detach().cpu())
    project("export", "run", "run.h5")
    for file in "run.pt", "run.h5":
        again = project.train(
            "train.steps=1", "rate.peak=1e-9", f"init.weights={file}", run="from-" + file
        )
        assert again["eval"]["loss"] == pytest.approx(loss)
    del weights["0.bias"]
    torch.save(weights, project.path / "part.pt")
    assert "missing or mismatched: '0.bias'" in project.train(
        "init.weights=part.pt", "init.mismatch=refuse", run="part", status=6
    )

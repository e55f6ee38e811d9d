"""Habits of real model files: detectors, bare tensors as samples, mode switches and composed
datasets."""

import numpy
import pytest
import torch
from harness import Plain

DETECTOR = """
    from torchvision.models.detection import RetinaNet, anchor_utils

    def model(task):
        backbone = nn.Sequential(nn.Conv2d(3, 4, 8, 8), nn.BatchNorm2d(4))
        backbone.out_channels = 4
        anchors = anchor_utils.AnchorGenerator([[16]], [[1.0]])
        return RetinaNet(backbone, 2, min_size=32, max_size=32, anchor_generator=anchors)

    def dataset(split):
        target = dict(boxes=torch.tensor([[8.0, 8, 24, 24]]), labels=torch.tensor([1]))
        return [(image, target) for image in torch.rand(24, 3, 32, 32)]

    def collate(samples): return tuple(zip(*samples))
    def loss(model, batch): return sum(model(*batch).values())
    def metrics(model, batch): return {"boxes": len(model(batch[0])[0]["boxes"])}
"""


@pytest.mark.resident
def test_a_torchvision_detector_has_a_validation_loss_and_predicts_boxes(project):
    pytest.importorskip("torchvision")
    project.write(DETECTOR)
    reported, plain = project.train("train.steps=2")["eval"]["loss"], Plain(project)
    plain.train(2).training = True
    assert reported == pytest.approx(plain.test_loss(), rel=1e-4)
    project("predict", "run", "test", "-o", "out.jsonl")
    assert [set(row["prediction"]) for row in project.read("out.jsonl")] == [
        {"boxes", "scores", "labels"}
    ] * 24


def test_metrics_that_end_with_train_do_not_enable_dropout_in_evaluation(project):
    project.write("""
        def model(task): return network(nn.Dropout(0.5))
        def metrics(model, batch):
            largest = model.eval()(batch[0]).max()
            model.train()
            return {"largest": largest}
    """)
    reported, plain = project.train()["eval"]["loss"], Plain(project)
    plain.model.eval().load_state_dict(project.weights())
    assert reported == pytest.approx(plain.test_loss(), rel=1e-5)


@pytest.mark.resident
def test_predict_receives_bare_tensors_if_training_did(project):
    project.write("""
        def dataset(split): return pairs(split)[0]
        def model(task): return network(outputs=6)
        def loss(model, x): return F.mse_loss(model(x), x)
        def predict(model, x): return model(x).tolist()
    """)
    project.train()
    plain = Plain(project)
    expected = plain.train()(plain.batch()).cpu()
    numpy.save(project.path / "x.npy", plain.batch().cpu().numpy())
    for source in "test", "x.npy":
        project("predict", "run", source, "-o", f"{source}.jsonl")
        actual = torch.tensor([row["prediction"] for row in project.read(f"{source}.jsonl")])
        torch.testing.assert_close(actual, expected, rtol=1e-4, atol=1e-4)


@pytest.mark.resident
@pytest.mark.parametrize("data", ["part(split) + part(split)", "Table(map(list, part(split)))"])
def test_classes_of_concatenated_datasets_and_of_arrays(project, data):
    project.write(f"""
        import numpy
        class Table(list): classes = numpy.array(["a", "b", "c"])
        part = dataset
        def dataset(split): return {data}
    """)
    project.train("train.steps=1")
    assert project.read("run/torch.json")["classes"] == 3

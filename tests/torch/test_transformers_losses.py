"""The default loss of a transformers model is its own, weighted by what that is a mean over."""

import math

import pytest
from harness import Plain, assert_weights

transformers = pytest.importorskip("transformers")
PRELOADED = transformers.SegformerModel, transformers.Wav2Vec2Model

SEGMENTATION = """
    def model(task):
        sizes = dict(depths=[1], sr_ratios=[1], hidden_sizes=[8], patch_sizes=[3], strides=[2], mlp_ratios=[1])
        config = transformers.SegformerConfig(
            num_encoder_blocks=1, num_attention_heads=[1], decoder_hidden_size=8, num_labels=3, drop_path_rate=0.0,
            classifier_dropout_prob=0.0, **sizes
        )
        net = transformers.SegformerForSemanticSegmentation(config)
        net.decode_head.batch_norm = nn.Identity()
        return net
    def dataset(split):
        torch.manual_seed(len(split))
        masks = torch.randint(3, (24, 8, 8))
        masks[1::5, 1:] = 255
        return [{"pixel_values": torch.randn(3, 8, 8), "labels": each} for each in masks]
"""
SPEECH = """
    def model(task):
        dropout = {name + "_dropout": 0.0 for name in ("hidden", "activation", "attention", "feat_proj", "final")}
        return transformers.Wav2Vec2ForCTC(transformers.Wav2Vec2Config(
            vocab_size=5, hidden_size=8, num_hidden_layers=1, num_attention_heads=1, intermediate_size=8, conv_dim=[8],
            conv_stride=[4], conv_kernel=[8], num_conv_pos_embeddings=4, num_conv_pos_embedding_groups=1,
            layerdrop=0.0, mask_time_prob=0.0, ctc_loss_reduction="mean", **dropout
        ))
    def dataset(split):
        torch.manual_seed(len(split))
        texts = torch.randint(1, 5, (24, 9)).masked_fill(torch.arange(9) > torch.arange(24)[:, None] % 9, -100)
        return [{"input_values": torch.randn(120), "labels": each} for each in texts]
"""


@pytest.mark.parametrize(
    "net", [SEGMENTATION, SPEECH], ids=["ignored pixels", "mean over utterances"]
)
def test_weights_equal_those_of_one_device(project, net):
    project.write("import transformers", net)
    summary, plain = project.train("train.steps=4", "batch.microbatch=2", ranks=2), Plain(project)
    assert "; loss of the model" in project.log and not project.warnings()
    assert_weights(project.weights(), plain.train(4), 2e-4)
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-4)


@pytest.mark.resident
def test_metric_that_is_a_function_of_the_loss_covers_the_whole_split(project):
    metrics = "def metrics(model, batch): return {'perplexity': model(**batch).loss.exp()}"
    project.write("import transformers", SEGMENTATION, metrics)
    summary = project.train("train.steps=1", "batch.microbatch=2", ranks=3)
    plain = Plain(project)
    plain.train(1)
    assert summary["eval"]["perplexity"] == pytest.approx(math.exp(plain.test_loss()), rel=1e-4)

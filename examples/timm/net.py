"""Fine-tunes a timm model on photos/train/CLASS/*.jpg, and evaluates it on
photos/test/CLASS/*.jpg."""

from typing import Any

import timm
from torch import nn
from torchvision.datasets import ImageFolder

NAME = "resnet18.a1_in1k"


def model(task: Any) -> nn.Module:
    return timm.create_model(
        NAME, pretrained=task.args.get("pretrained", True), num_classes=task.classes
    )


def dataset(split: str, task: Any) -> ImageFolder:
    preprocessing = timm.data.resolve_data_config(
        task.args, timm.get_pretrained_cfg(NAME).to_dict()
    )
    transform = timm.data.create_transform(
        **preprocessing, is_training=split == "train", scale=(0.5, 1.0)
    )
    return ImageFolder(f"photos/{split}", transform)

"""The models of speed.py, on random data that costs little to read. task.args: name, and tiny for a
smoke test."""

from __future__ import annotations

from typing import Any

import torch
from torch import nn

POOL = 64  # distinct samples
IMAGE_SIDES = {"resnet50": 224, "resnet50_float": 224, "resnet18": 32}
SEQUENCE_LENGTHS = {"bert": 128, "gpt2": 1024, "llama": 2048, "lora": 512}


def model(task: Any) -> nn.Module:
    name, tiny = task.args["name"], task.args["tiny"]
    if name in IMAGE_SIDES:
        import torchvision

        return torchvision.models.get_model(name.partition("_")[0]).to(
            memory_format=torch.channels_last
        )
    import transformers

    if name == "bert":
        return transformers.BertForMaskedLM(
            transformers.BertConfig(num_hidden_layers=1 if tiny else 12)
        )
    if name == "gpt2":
        dropout = {"resid_pdrop": 0.0, "embd_pdrop": 0.0, "attn_pdrop": 0.0}
        config = transformers.GPT2Config(
            vocab_size=50304, n_layer=1 if tiny else 12, use_cache=False, **dropout
        )
        return transformers.GPT2LMHeadModel(config)
    # TinyLlama, with 1.1 billion parameters
    width, hidden, layers = (256, 512, 2) if tiny else (2048, 5632, 22)
    sizes = {"hidden_size": width, "intermediate_size": hidden, "num_hidden_layers": layers}
    with torch.device("cuda" if torch.cuda.is_available() else "cpu"):
        llama = transformers.LlamaForCausalLM(
            transformers.LlamaConfig(num_key_value_heads=4, use_cache=False, **sizes)
        )
    if name == "llama":
        return llama
    import peft

    return peft.get_peft_model(llama.bfloat16(), peft.LoraConfig(r=16, target_modules="all-linear"))


class Samples:
    def __init__(self, name: str, tiny: bool, count: int) -> None:
        self.count = count
        if name in IMAGE_SIDES:
            side = 32 if tiny else IMAGE_SIDES[name]
            self.pool = torch.randint(256, (POOL, 3, side, side), dtype=torch.uint8)
            self.pool = self.pool / 128 - 1 if name.endswith("float") else self.pool
        else:
            self.pool = torch.randint(30000, (POOL, 16 if tiny else SEQUENCE_LENGTHS[name]))

    def __len__(self) -> int:
        return self.count

    def __getitem__(self, i: int) -> Any:
        sample = self.pool[i % POOL]
        return (sample, i % POOL) if sample.ndim == 3 else {"input_ids": sample, "labels": sample}


def dataset(split: str, task: Any) -> Samples:
    return Samples(task.args["name"], task.args["tiny"], 1 << 20 if split == "train" else 4)


def loss(module: nn.Module, batch: Any) -> torch.Tensor:
    if isinstance(batch, dict):
        return module(**batch).loss
    images, labels = batch
    images = images if images.is_floating_point() else images.float() / 128 - 1
    return nn.functional.cross_entropy(
        module(images.contiguous(memory_format=torch.channels_last)), labels
    )

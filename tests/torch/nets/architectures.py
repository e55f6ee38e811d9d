"""ViT, ConvNeXt, BERT, Llama with LoRA and an LSTM in one module, on images and padded text."""

import torch
import torch.nn.functional as F
import transformers
from torch import nn
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence

SIZE = dict(
    hidden_size=16,
    intermediate_size=24,
    num_hidden_layers=2,
    num_attention_heads=2,
    initializer_range=0.2,
)
NO_DROPOUT = dict(hidden_dropout_prob=0.0, attention_probs_dropout_prob=0.0)


class Lora(nn.Module):
    def __init__(self, base):
        super().__init__()
        self.base, self.down, self.up = (
            base,
            nn.Linear(16, 2, bias=False),
            nn.Linear(2, 16, bias=False),
        )
        nn.init.zeros_(self.up.weight)

    def forward(self, x):
        return self.base(x) + self.up(self.down(x))


def llama():
    return transformers.LlamaForCausalLM(
        transformers.LlamaConfig(vocab_size=20, tie_word_embeddings=True, **SIZE)
    )


def with_lora(base):
    for layer in base.requires_grad_(False).model.layers:
        layer.self_attn.q_proj, layer.self_attn.v_proj = (
            Lora(layer.self_attn.q_proj),
            Lora(layer.self_attn.v_proj),
        )
    return base


def model(task):
    convnext = transformers.ConvNextConfig(
        num_stages=2,
        hidden_sizes=[8, 16],
        depths=[1, 1],
        layer_scale_init_value=0.5,
        initializer_range=0.2,
    )
    return nn.ModuleDict(
        dict(
            vit=transformers.ViTForImageClassification(
                transformers.ViTConfig(image_size=8, patch_size=4, **SIZE)
            ),
            convnext=transformers.ConvNextForImageClassification(convnext),
            bert=transformers.BertModel(
                transformers.BertConfig(vocab_size=20, **SIZE, **NO_DROPOUT)
            ),
            llama=with_lora(llama()),
            embedding=nn.Embedding(20, 4),
            lstm=nn.LSTM(4, 8, num_layers=2, batch_first=True, bidirectional=True),
        )
    )


def dataset(split):
    return [
        (torch.randn(3, 8, 8), torch.randint(1, 20, (2 + i * i % 7,)), i % 2)
        for i in range(89 if split == "train" else 13)
    ]


def padded(samples):
    tokens = pad_sequence([each[1] for each in samples], batch_first=True)
    return dict(
        input_ids=tokens,
        attention_mask=(tokens > 0).long(),
        labels=tokens.masked_fill(tokens == 0, -100),
    )


def collate(samples):
    images, _, labels = zip(*samples)
    return torch.stack(images), padded(samples), torch.tensor(labels)


def loss(model, batch):
    images, text, labels = batch
    following, lengths = text.pop("labels")[:, 1:], text["attention_mask"].sum(1).cpu()
    packed = pack_padded_sequence(
        model.embedding(text["input_ids"]), lengths, batch_first=True, enforce_sorted=False
    )
    outputs = [
        (model.vit(images).logits, labels),
        (model.convnext(images).logits, labels),
        (model.bert(**text).last_hidden_state[:, 0], labels),  # leaves the pooler unused
        (model.llama(**text).logits[:, :-1].flatten(0, 1), following.flatten()),
        (model.lstm(packed)[1][0].sum(0), labels),
    ]
    return sum(F.cross_entropy(*each, reduction="sum") for each in outputs), (
        following != -100
    ).sum()

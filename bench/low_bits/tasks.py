"""The trainings of the table. A model's forward() returns its loss on a batch of samples."""

from __future__ import annotations

import collections
import gzip
import math
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn import functional


class Task(NamedTuple):
    model: nn.Module
    draw: Callable[[int, bool], Tensor]  # returns that many training or validation samples
    batch: int
    steps: int
    rate: float
    optimizer: str = "adamw"
    clip: float = 1.0
    validation: int = 32  # batches

    def rate_in(self, step: int) -> float:
        return self.rate * min((step + 1) * 10 / self.steps, 1 - 0.9 * step / self.steps)


class Inputs(NamedTuple):
    text: Path  # Tiny Shakespeare
    tokens: Path  # its GPT-2 tokens, as uint16
    images: Path  # 28 x 28 images and their labels, as gzipped IDX files
    labels: Path
    encoder: str  # a BERT model, by name or directory
    small: bool  # for one CPU core


def _tensor(data: bytes, dtype: torch.dtype = torch.uint8) -> Tensor:
    return torch.frombuffer(bytearray(data), dtype=dtype).long().to(torch.get_default_device())


def _windows(tokens: Tensor, length: int) -> Callable[[int, bool], Tensor]:
    """Returns a function that draws windows of the text. Its last tenth is for validation."""
    parts = tokens.tensor_split([len(tokens) * 9 // 10])

    def draw(count: int, validates: bool) -> Tensor:
        part = parts[validates]
        return part[torch.randint(len(part) - length, (count, 1)) + torch.arange(length)]

    return draw


def _rows(rows: Tensor) -> Callable[[int, bool], Tensor]:
    parts = rows.tensor_split([len(rows) * 8 // 10])
    return lambda count, validates: parts[validates][torch.randint(len(parts[validates]), (count,))]


def _cross_entropy(logits: Tensor, targets: Tensor) -> Tensor:
    return -logits.log_softmax(-1).gather(-1, targets[..., None]).mean()


class Block(nn.Module):
    def __init__(self, width: int, is_causal: bool = True) -> None:
        super().__init__()
        self.is_causal = is_causal
        self.qkv = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.out = nn.Linear(width, width)
        self.mlp = nn.Sequential(
            nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width)
        )

    def forward(self, x: Tensor) -> Tensor:
        query, key, value = self.qkv(x).unflatten(-1, (3, 4, -1)).permute(2, 0, 3, 1, 4)
        scores = query @ key.mT / math.sqrt(key.shape[-1])
        if self.is_causal:
            scores = scores + torch.full(scores.shape[-2:], -math.inf).triu(1)
        x = x + self.out((scores.softmax(-1) @ value).transpose(1, 2).flatten(2))
        return x + self.mlp(x)


class Gpt(nn.Module):
    def __init__(self, vocabulary: int, width: int, layers: int, context: int) -> None:
        super().__init__()
        self.tokens, self.places = nn.Embedding(vocabulary, width), nn.Embedding(context, width)
        self.blocks = nn.Sequential(*(Block(width) for _ in range(layers)))
        self.head = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, vocabulary))
        for each in self.parameters():
            if each.ndim == 2:
                nn.init.normal_(each, std=0.02)

    def forward(self, windows: Tensor) -> Tensor:
        x = self.tokens(windows[:, :-1]) + self.places.weight
        return _cross_entropy(self.head(self.blocks(x)), windows[:, 1:])


def gpt(inputs: Inputs) -> Task:
    text = _tensor(inputs.text.read_bytes())
    if inputs.small:
        return Task(Gpt(128, 144, 4, 32), _windows(text, 33), 8, 400, 2e-3, validation=64)
    return Task(Gpt(128, 256, 4, 64), _windows(text, 65), 32, 600, 1.5e-3, validation=64)


def muon(inputs: Inputs) -> Task:
    return gpt(inputs)._replace(optimizer="muon", rate=3e-3)


def vocabulary(inputs: Inputs) -> Task:
    """Five rows of the embedding share a block, and most rows have no gradient in a step."""
    tokens = _tensor(inputs.tokens.read_bytes(), torch.int16) % 2**16
    if inputs.small:
        tokens = tokens.unique(return_inverse=True)[1].clamp(max=3999)
        return Task(Gpt(4000, 32, 1, 16), _windows(tokens, 17), 16, 300, 5e-3, validation=64)
    return Task(Gpt(50257, 48, 2, 32), _windows(tokens, 33), 16, 600, 5e-3, validation=64)


def _images(inputs: Inputs) -> Tensor:
    """Returns rows of a label and its pixels."""
    labels = _tensor(gzip.decompress(inputs.labels.read_bytes())[8:])
    pixels = _tensor(gzip.decompress(inputs.images.read_bytes())[16:]).view(-1, 784)
    return torch.cat([labels[:, None], pixels / 127.5 - 1], 1)


class Cnn(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.layers = nn.Sequential()
        for inputs, outputs in (1, width), (width, 2 * width), (2 * width, 4 * width):
            self.layers += nn.Sequential(
                nn.Conv2d(inputs, outputs, 3, 2, 1), nn.GroupNorm(8, outputs), nn.ReLU()
            )
        self.head = nn.Sequential(
            nn.Flatten(), nn.Linear(64 * width, 4 * width), nn.ReLU(), nn.Linear(4 * width, 10)
        )

    def forward(self, rows: Tensor) -> Tensor:
        logits = self.head(self.layers(rows[:, 1:].reshape(-1, 1, 28, 28)))
        return _cross_entropy(logits, rows[:, 0].long())


def cnn(inputs: Inputs) -> Task:
    draw = _rows(_images(inputs))
    return Task(
        Cnn(8 if inputs.small else 32),
        draw,
        64,
        600,
        0.02,
        optimizer="sgd",
        clip=math.inf,
        validation=128,
    )


class Denoiser(nn.Module):
    """A transformer on patches. As in DiT, its gates and its last layer start at zero."""

    def __init__(self, width: int, layers: int) -> None:
        super().__init__()
        self.patches, self.places = nn.Linear(49, width), nn.Embedding(16, width)
        self.time = nn.Sequential(nn.Linear(32, width), nn.SiLU())
        self.blocks = nn.ModuleList(Block(width, is_causal=False) for _ in range(layers))
        self.gates, self.head = nn.Linear(width, 2 * layers * width), nn.Linear(width, 49)
        nn.init.normal_(self.places.weight, std=0.1)
        for each in *self.gates.parameters(), *self.head.parameters():
            nn.init.zeros_(each)

    def forward(self, rows: Tensor) -> Tensor:
        time, image, noise = rows.split([1, 784, 784], 1)
        angle = (time * math.pi / 2)[..., None]
        image = image.reshape(-1, 4, 7, 4, 7).transpose(2, 3).reshape(-1, 16, 49)
        noise = noise.reshape(-1, 16, 49)
        x = self.patches(angle.cos() * image + angle.sin() * noise) + self.places.weight
        gates = self.gates(self.time((angle * torch.arange(32)).cos())).chunk(
            2 * len(self.blocks), -1
        )
        for block, shift, gate in zip(self.blocks, gates[::2], gates[1::2]):
            x = x + gate * (block(x + shift) - x)
        return (self.head(x) - noise).square().mean()


def diffusion(inputs: Inputs) -> Task:
    images = _rows(_images(inputs)[:, 1:])

    def draw(count: int, validates: bool) -> Tensor:
        parts = torch.rand(count, 1), images(count, validates), torch.randn(count, 784)
        return torch.cat(parts, 1)

    if inputs.small:
        return Task(Denoiser(64, 1), draw, batch=16, steps=400, rate=4e-3, validation=64)
    return Task(Denoiser(128, 4), draw, batch=64, steps=600, rate=2e-3, validation=64)


class Lora(nn.Module):
    def __init__(self, frozen: nn.Linear, rank: int = 8) -> None:
        super().__init__()
        self.frozen = frozen
        self.down = nn.Linear(frozen.in_features, rank, bias=False)
        self.up = nn.Linear(rank, frozen.out_features, bias=False)
        nn.init.zeros_(self.up.weight)

    def forward(self, x: Tensor) -> Tensor:
        return self.frozen(x) + 2 * self.up(self.down(x))


class MaskedWords(nn.Module):
    """A frozen BERT with adapters, which predicts every fourth token from its embedding."""

    def __init__(self, bert: Any, words: Tensor, mask: int) -> None:
        super().__init__()
        self.bert, self.words, self.mask = bert.requires_grad_(False).eval(), words, mask
        for layer in bert.encoder.layer:
            attention = layer.attention.self
            attention.query, attention.value = Lora(attention.query), Lora(attention.value)
            layer.output.dense = Lora(layer.output.dense)
        self.bias = nn.Parameter(torch.zeros(len(words)))

    def forward(self, windows: Tensor) -> Tensor:
        is_masked = torch.arange(windows.shape[1]) % 4 == 2
        x = self.bert.embeddings(torch.where(is_masked, self.mask, self.words[windows]))
        x = self.bert.encoder(x)[0][:, 2::4]
        logits = x @ self.bert.embeddings.word_embeddings(self.words).T + self.bias
        return _cross_entropy(logits, windows[:, 2::4])


def lora(inputs: Inputs) -> Task:
    import transformers

    tokenizer = transformers.AutoTokenizer.from_pretrained(inputs.encoder)
    bert = transformers.AutoModel.from_pretrained(inputs.encoder, attn_implementation="eager")
    tokens = tokenizer(inputs.text.read_text(), verbose=False)["input_ids"]
    places = {word: place for place, word in enumerate(collections.Counter(tokens))}
    bert = bert.to(torch.get_default_device(), torch.float32)
    if inputs.small:
        del bert.encoder.layer[1:]
    model = MaskedWords(bert, torch.tensor(list(places)), tokenizer.mask_token_id)
    draw = _windows(torch.tensor([places[each] for each in tokens]), 32)
    batch, steps = (8, 120) if inputs.small else (32, 400)
    return Task(model, draw, batch, steps, rate=2e-3, validation=64)


class Regression(nn.Module):
    """Four of the 64 input columns have 1,000 times the unit of the others."""

    def __init__(self) -> None:
        super().__init__()
        self.teacher = torch.randn(64, 8) / 8
        self.unit = torch.where(torch.arange(64) % 16 == 0, 1000.0, 1.0)
        self.first, self.last = nn.Linear(64, 128), nn.Linear(128, 8)
        self.first.weight.data /= self.unit

    def forward(self, x: Tensor) -> Tensor:
        outputs: Tensor = self.last(functional.gelu(self.first(x * self.unit)))
        return (outputs - (x @ self.teacher).tanh()).square().mean()


def units(inputs: Inputs) -> Task:
    def draw(count: int, validates: bool) -> Tensor:
        return torch.randn(count, 64)

    return Task(Regression(), draw, 64, 400, 6e-4, optimizer="adam", clip=math.inf)


TASKS = {each.__name__: each for each in (gpt, muon, vocabulary, cnn, diffusion, lora, units)}

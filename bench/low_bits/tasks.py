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
    rate: float
    optimizer: str = "adamw"
    clip: float = 1.0
    passes: int = 1  # backward passes per step, without no_sync()
    validation: int = 32  # batches


class Inputs(NamedTuple):
    text: Path  # Tiny Shakespeare
    tokens: Path  # its GPT-2 tokens, as uint16
    images: Path  # 28 x 28 images and their labels, as gzipped IDX files
    labels: Path
    encoder: str  # a BERT model, by name or directory


def _tensor(data: bytes, dtype: torch.dtype = torch.uint8) -> Tensor:
    return torch.frombuffer(bytearray(data), dtype=dtype).long()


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
    return functional.cross_entropy(logits.flatten(0, -2), targets.flatten())


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.qkv = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.out = nn.Linear(width, width)
        self.mlp = nn.Sequential(
            nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width)
        )

    def forward(self, x: Tensor) -> Tensor:
        query, key, value = self.qkv(x).unflatten(-1, (3, 4, -1)).permute(2, 0, 3, 1, 4)
        attended = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.out(attended.transpose(1, 2).flatten(2))
        return x + self.mlp(x)


class Gpt(nn.Module):
    def __init__(self, vocabulary: int, width: int, layers: int, context: int) -> None:
        super().__init__()
        self.tokens, self.places = nn.Embedding(vocabulary, width), nn.Embedding(context, width)
        self.blocks = nn.Sequential(*(Block(width) for _ in range(layers)))
        self.head = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, vocabulary, bias=False))
        self.head[1].weight = self.tokens.weight
        for each in self.parameters():
            if each.ndim == 2:
                nn.init.normal_(each, std=0.02)

    def forward(self, windows: Tensor) -> Tensor:
        x = self.tokens(windows[:, :-1]) + self.places.weight
        return _cross_entropy(self.head(self.blocks(x)), windows[:, 1:])


def _tokens(inputs: Inputs) -> Tensor:
    return _tensor(inputs.tokens.read_bytes(), torch.int16) % 2**16


def gpt(inputs: Inputs) -> Task:
    """Eight rows of the embedding share a block, and three quarters of the tokens never occur."""
    return Task(Gpt(50257, 32, 2, 16), _windows(_tokens(inputs), 17), 16, 5e-3)


def accumulation(inputs: Inputs) -> Task:
    return gpt(inputs)._replace(passes=8)


def characters(inputs: Inputs) -> Task:
    text = _tensor(inputs.text.read_bytes())
    return Task(Gpt(128, 96, 2, 32), _windows(text, 33), 8, 3e-3, validation=64)


def muon(inputs: Inputs) -> Task:
    return characters(inputs)._replace(optimizer="muon")


def _images(inputs: Inputs) -> Tensor:
    """Returns rows of a label and its pixels in [0, 1]."""
    labels = _tensor(gzip.decompress(inputs.labels.read_bytes())[8:])
    pixels = _tensor(gzip.decompress(inputs.images.read_bytes())[16:]).view(-1, 784)
    return torch.cat([labels[:, None], pixels / 255], 1)


class Mlp(nn.Module):
    def __init__(self, *layers: nn.Module) -> None:
        super().__init__()
        self.layers = nn.Sequential(*layers)

    def forward(self, rows: Tensor) -> Tensor:
        return _cross_entropy(self.layers(rows[:, 1:]), rows[:, 0].long())


def mlp(inputs: Inputs) -> Task:
    layers = nn.Linear(784, 256), nn.ReLU(), nn.Linear(256, 128), nn.ReLU(), nn.Linear(128, 10)
    return Task(Mlp(*layers), _rows(_images(inputs)), 64, 1e-3, clip=math.inf, validation=128)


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
    return Task(Cnn(24), draw, 32, 0.02, optimizer="sgd", clip=math.inf, validation=256)


class Factors(nn.Module):
    def __init__(self, words: int, width: int) -> None:
        super().__init__()
        self.left, self.right = nn.Embedding(words, width), nn.Embedding(words, width)
        for each in self.parameters():
            nn.init.normal_(each, std=0.1)

    def forward(self, cells: Tensor) -> Tensor:
        products = self.left(cells[:, 0].long()) * self.right(cells[:, 1].long())
        return (products.sum(1) - cells[:, 2]).square().mean()


def factors(inputs: Inputs) -> Task:
    """Predicts the pointwise mutual information of neighbouring tokens, for pairs that it has not
    seen. Most rows of both tables have no gradient in a step."""
    _, tokens, counts = _tokens(inputs).unique(return_inverse=True, return_counts=True)
    pairs, together = (tokens[:-1] * len(counts) + tokens[1:]).unique(return_counts=True)
    left, right = pairs // len(counts), pairs % len(counts)
    information = (together / (counts[left] * counts[right])).log()
    is_common = torch.minimum(counts[left], counts[right]) >= 10
    words, indices = torch.stack([left, right], 1)[is_common].unique(return_inverse=True)
    targets = information[is_common] - information[is_common].mean()
    cells = torch.cat([indices, targets[:, None]], 1)[torch.randperm(len(targets))]
    return Task(Factors(len(words), 16), _rows(cells), 256, 0.01, clip=math.inf, validation=128)


class MaskedWords(nn.Module):
    """The first layer of a BERT, which predicts every fourth token from its frozen embedding."""

    def __init__(self, bert: Any, words: Tensor, mask: int) -> None:
        super().__init__()
        self.bert, self.words, self.mask = bert.requires_grad_(False).eval(), words, mask
        del bert.encoder.layer[1:]
        bert.encoder.requires_grad_()
        self.table = bert.embeddings.word_embeddings(words)

    def forward(self, windows: Tensor) -> Tensor:
        is_masked = torch.arange(windows.shape[1]) % 4 == 2
        x = self.bert.embeddings(torch.where(is_masked, self.mask, self.words[windows]))
        return _cross_entropy(self.bert.encoder(x)[0][:, 2::4] @ self.table.T, windows[:, 2::4])


def finetuning(inputs: Inputs) -> Task:
    import transformers

    tokenizer = transformers.AutoTokenizer.from_pretrained(inputs.encoder)
    bert = transformers.AutoModel.from_pretrained(inputs.encoder, attn_implementation="eager")
    tokens = tokenizer(inputs.text.read_text(), verbose=False)["input_ids"]
    places = {word: place for place, word in enumerate(collections.Counter(tokens))}
    model = MaskedWords(bert.float(), torch.tensor(list(places)), tokenizer.mask_token_id)
    draw = _windows(torch.tensor([places[each] for each in tokens]), 16)
    return Task(model, draw, 8, 3e-4, validation=256)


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

    return Task(Regression(), draw, 64, 3e-4, optimizer="adam", clip=math.inf)


class Lstm(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.characters, self.head = nn.Embedding(128, 32), nn.Linear(width, 128)
        self.cells = nn.LSTM(32, width, batch_first=True)

    def forward(self, windows: Tensor) -> Tensor:
        states, _ = self.cells(self.characters(windows[:, :-1]))
        return _cross_entropy(self.head(states), windows[:, 1:])


def lstm(inputs: Inputs) -> Task:
    return Task(Lstm(192), _windows(_tensor(inputs.text.read_bytes()), 33), 16, 5e-3, validation=64)


class Autoencoder(nn.Module):
    def __init__(self, width: int, code: int) -> None:
        super().__init__()
        self.encoder = nn.Sequential(nn.Linear(784, width), nn.SiLU(), nn.Linear(width, code))
        self.decoder = nn.Sequential(nn.Linear(code, width), nn.SiLU(), nn.Linear(width, 784))

    def forward(self, rows: Tensor) -> Tensor:
        """Returns the squared error of an image."""
        pixels: Tensor = self.decoder(self.encoder(rows[:, 1:])).sigmoid()
        return (pixels - rows[:, 1:]).square().sum(1).mean()


def autoencoder(inputs: Inputs) -> Task:
    draw = _rows(_images(inputs))
    return Task(Autoencoder(128, 16), draw, 64, 3e-3, clip=math.inf, validation=64)


# No constant of a format or of the audit was chosen on these.
HELD_OUT = lstm, autoencoder
ORDINARY = gpt, accumulation, mlp, cnn, factors, finetuning
TASKS = {each.__name__: each for each in (*ORDINARY, *HELD_OUT, characters, muon, units)}

"""A decoder-only Transformer, and the synthetic text that it learns."""

from __future__ import annotations

import math
from typing import NamedTuple

import torch
from torch import Tensor, nn

HEAD_WIDTH = 64
INITIAL_DEVIATION = 0.02  # GPT-2's
EPSILON = 1e-5  # Llama 2's


class Size(NamedTuple):
    vocabulary: int
    width: int
    layers: int
    context: int
    sequences: int  # per rank and step
    learning_rate: float


SIZES = {
    "large": Size(8192, width=768, layers=6, context=256, sequences=32, learning_rate=3e-4),
    "small": Size(512, width=128, layers=2, context=32, sequences=4, learning_rate=1e-3),
}


def causal_attention(queries: Tensor, keys: Tensor, values: Tensor) -> Tensor:
    """Returns the attention. A fused kernel may not have a deterministic backward pass."""
    scores = queries @ keys.mT / math.sqrt(HEAD_WIDTH)
    is_future = torch.ones(scores.shape[-2:], dtype=torch.bool, device=scores.device).triu(1)
    return scores.masked_fill(is_future, -math.inf).softmax(-1) @ values


class RmsNorm(nn.Module):
    """Root mean square normalisation in fp32, as in Llama. nn.RMSNorm needs PyTorch 2.4."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.ones(width))

    def forward(self, hidden: Tensor) -> Tensor:
        mean_square = hidden.float().square().mean(-1, keepdim=True)
        return self.weight * (hidden * torch.rsqrt(mean_square + EPSILON)).to(hidden.dtype)


class Layer(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.attention_input = nn.Sequential(RmsNorm(width), nn.Linear(width, 3 * width))
        self.attention_output = nn.Linear(width, width)
        self.feed_forward = nn.Sequential(
            RmsNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width)
        )

    def forward(self, hidden: Tensor) -> Tensor:
        sequences, context, _ = hidden.shape
        heads = self.attention_input(hidden).view(sequences, context, -1, HEAD_WIDTH)
        attended = causal_attention(*heads.transpose(1, 2).chunk(3, dim=1))
        hidden = hidden + self.attention_output(attended.transpose(1, 2).reshape(hidden.shape))
        output: Tensor = hidden + self.feed_forward(hidden)
        return output


class Transformer(nn.Module):
    def __init__(self, size: Size) -> None:
        super().__init__()
        self.size = size
        self.tokens = nn.Embedding(size.vocabulary, size.width)
        self.positions = nn.Embedding(size.context, size.width)
        self.layers = nn.Sequential(*(Layer(size.width) for _ in range(size.layers)))
        self.output = nn.Sequential(
            RmsNorm(size.width), nn.Linear(size.width, size.vocabulary, bias=False)
        )
        for parameter in self.parameters():
            if parameter.dim() == 2:
                nn.init.normal_(parameter, std=INITIAL_DEVIATION)

    def forward(self, text: Tensor) -> Tensor:
        """Returns the mean cross entropy of each token of `text`, given those before it."""
        inputs, targets = text[:, :-1], text[:, 1:]
        positions = torch.arange(self.size.context, device=text.device)
        logits = self.output(self.layers(self.tokens(inputs) + self.positions(positions)))
        return nn.functional.cross_entropy(logits.float().flatten(0, 1), targets.flatten())


def synthetic_batches(size: Size, count: int, seed: int) -> Tensor:
    """Returns `count` batches of token sequences.

    The tokens at even positions follow Zipf's law, and each determines the token after it. So the
    model has frequencies to learn, which is quick, and pairs, which takes longer.
    """
    generator = torch.Generator().manual_seed(seed)
    shape = count, size.sequences, size.context // 2 + 1
    firsts = (size.vocabulary ** torch.rand(shape, generator=generator)).long() - 1
    seconds = size.vocabulary - 1 - firsts
    return torch.stack([firsts, seconds], dim=-1).flatten(2)[..., : size.context + 1].contiguous()

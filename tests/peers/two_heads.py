#!/usr/bin/env python3
"""Trains the two-headed network of tests/trainer/custom in PyTorch, and prints the values that
those tests expect."""

import torch
import torch.nn.functional as F


def wave(i):
    return (i * 37 % 23 - 11).double() / 11


i = torch.arange(48)
a, b = wave(i[:, None] ** 2 + 5 * torch.arange(3)), wave(3 * i[:, None] + 7 * torch.arange(2))
label = torch.where(i % 5 == 0, -100, (a[:, 0] > 0).long() + (b[:, 0] > 0).long())
value, present = a[:, 1] - b[:, 1], i % 3 != 0
weights = [
    (0.5 * wave(torch.arange(r * c) ** 2 + r * c)).view(r, c).requires_grad_()
    for r, c in ((3, 8), (1, 8), (8, 3), (8, 2))
]
optimizer = torch.optim.SGD(weights, lr=0.2, momentum=0.9)
for step in range(11):
    hidden = F.relu(a @ weights[2].T + b @ weights[3].T)
    logits = hidden @ weights[0].T
    kind, size = (
        F.cross_entropy(logits, label),
        F.mse_loss((hidden @ weights[1].T)[present, 0], value[present]),
    )
    loss = kind + 0.25 * size
    print(
        f"after {step} steps: loss {loss:.7f}, kind {kind:.7f}, size {size:.7f}, correct "
        f"{(logits.argmax(1) == label).sum()}"
    )
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()

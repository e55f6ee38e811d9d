"""The detector and its losses: one step of SGD compared with a PyTorch twin in f64."""

import json
import math
from dataclasses import dataclass
from typing import Any

import torch
import torch.nn.functional as F
from checks import GRADIENT_RATE, distance
from safetensors.torch import save_file
from torch import Tensor, nn
from torchvision.ops import batched_nms, box_iou, generalized_box_iou_loss

FRAMES, CHANNELS, HEIGHT, WIDTH, CLASSES, ROWS = 6, 2, 21, 30, 3, 5
UNLABELLED, WITHOUT_EVENTS = [1, 4, 5], 2
OBJECT_BIAS, RADIUS, BOX_WEIGHT, RECONSTRUCTION, PSEUDO_WEIGHT, THRESHOLD = (
    -4,
    1.5,
    5,
    30,
    0.5,
    0.005,
)


def unit(conv: nn.Module, channels: int, norm: bool) -> Any:
    return nn.ModuleDict({"conv": conv, **({"bn": nn.BatchNorm2d(channels)} if norm else {})})


def through(layers: Any, x: Tensor, **arguments: Any) -> Tensor:
    x = layers.conv(x, **arguments)
    return layers.bn(x) if "bn" in layers else x


class Detector(nn.Module):
    """Two stages of either preset."""

    def __init__(self, racah: bool, norm: bool) -> None:
        super().__init__()
        self.racah, self.slope = racah, 0.1 if racah else 0.0
        self.stride, self.anchor = (4, 4) if racah else (2, 8)
        kernel, everywhere = 5 if racah else 3, norm and not racah

        def convolution(inputs: int, outputs: int, size: int, stride: int) -> Any:
            return unit(
                nn.Conv2d(inputs, outputs, size, stride, size // 2, bias=not everywhere),
                outputs,
                everywhere,
            )

        self.stage1, self.stage2 = convolution(CHANNELS, 8, kernel, 2), convolution(8, 6, kernel, 2)
        if racah:
            self.norm = nn.BatchNorm2d(6) if norm else nn.Identity()
            self.head = nn.Conv2d(6, 6 + CLASSES, 3, padding=1)
        else:
            self.stage1["block1"], self.stage2["block1"] = (
                convolution(8, 8, 3, 1),
                convolution(6, 6, 3, 1),
            )
            self.up1 = unit(nn.ConvTranspose2d(6, 8, 3, 2, 1, bias=False), 8, everywhere)
            self.up1["block"] = convolution(8, 8, 3, 1)
            self.head = nn.Conv2d(8, 6 + CLASSES, 1)

    def encode(self, stage: Any, x: Tensor) -> Tensor:
        x = F.leaky_relu(through(stage, x), self.slope)
        return x if self.racah else F.relu(through(stage.block1, x) + x)

    def forward(self, x: Tensor) -> tuple[Tensor, Tensor]:
        """The raw outputs [N, H, W, 6 + K], and the reconstruction."""
        first = self.encode(self.stage1, x)
        second = self.encode(self.stage2, first)
        if self.racah:
            features = self.norm(second)
        else:
            features = F.relu(through(self.up1, second, output_size=first.shape[2:]) + first)
            features = F.relu(through(self.up1.block, features) + features)
        back = second
        for conv, like in ((self.stage2.conv, first), (self.stage1.conv, x)):
            back = torch.nn.grad.conv2d_input(like.shape, conv.weight, back, 2, conv.padding)
            back = back if like is x else F.leaky_relu(back, self.slope)
        return self.head(features).permute(0, 2, 3, 1), back

    def middles(self, raw: Tensor) -> Tensor:
        """Of the cells of one frame, in pixels: [H * W, 2]."""
        return (
            torch.cartesian_prod(torch.arange(raw.shape[0]), torch.arange(raw.shape[1])).double()
            + 0.5
        ) * self.stride

    def decode(self, raw: Tensor) -> tuple[Tensor, Tensor]:
        """The corners and object logits of one frame."""
        flat = raw.flatten(0, 1)
        centre, size = (
            self.middles(raw) + flat[:, :2] * self.stride,
            self.anchor * 2 ** flat[:, 2:4],
        )
        return torch.cat([centre - size / 2, centre + size / 2], 1), flat[:, 5] - flat[
            :, 4
        ] + OBJECT_BIAS

    def frame_loss(self, raw: Tensor, rows: Tensor) -> Tensor:
        """The published loss for preset racah, otherwise form giou."""
        (corners, logit), middles, flat = self.decode(raw), self.middles(raw), raw.flatten(0, 1)
        owners: dict[int, tuple[float, ...]] = {}
        for row in rows[rows[:, 4] >= 0]:
            centre, size = (row[:2] + row[2:4]) / 2, row[2:4] - row[:2]
            home = torch.minimum(
                centre.clamp(min=0) // self.stride, torch.tensor(raw.shape[:2]) - 1
            )
            apart = (centre - middles).abs()
            near = apart < (size / 2).clamp(max=0 if self.racah else RADIUS * self.stride)
            for cell in (
                (near | (middles // self.stride == home)).all(1).nonzero().flatten().tolist()
            ):
                key = (apart[cell].sum().item(), size.prod().item(), *row.tolist())
                owners[cell] = min(owners.get(cell, key), key)
        cells = list(owners)
        boxes = torch.tensor([key[2:] for key in owners.values()], dtype=torch.float64).reshape(
            -1, 5
        )
        loss = F.cross_entropy(flat[cells, 6:], boxes[:, 4].long(), reduction="sum")
        wanted, weight = torch.zeros_like(logit), torch.full_like(logit, 0.5 if self.racah else 1)
        weight[cells] = 1
        if self.racah:
            offsets = ((boxes[:, :2] + boxes[:, 2:4]) / 2 - middles[cells]) / self.stride
            loss = loss + 5 * F.smooth_l1_loss(flat[cells, :2], offsets, reduction="sum")
            loss = loss + 7 * F.smooth_l1_loss(
                flat[cells, 2:4],
                ((boxes[:, 2:4] - boxes[:, :2]) / self.anchor).log2(),
                reduction="sum",
            )
            wanted[cells] = 1
        else:
            loss = loss + BOX_WEIGHT * generalized_box_iou_loss(
                corners[cells], boxes[:, :4], "sum", eps=0
            )
            wanted[cells] = box_iou(corners[cells].detach(), boxes[:, :4]).diagonal()
        loss = loss + F.binary_cross_entropy_with_logits(logit, wanted, weight, reduction="sum")
        return loss if self.racah else loss / (2 * RADIUS) ** 2

    def mean_loss(self, raw: Tensor, targets: dict[int, Tensor]) -> Tensor:
        return torch.stack(
            [self.frame_loss(raw[frame], rows) for frame, rows in targets.items()]
        ).mean()

    def pseudo_labels(self, raw: Tensor) -> Tensor:
        corners, logit = self.decode(raw.detach())
        scores = logit.sigmoid()[:, None] * raw.detach().flatten(0, 1)[:, 6:].softmax(1)
        corners = torch.minimum(corners.clamp(min=0), torch.tensor([HEIGHT, WIDTH] * 2))
        scores[(corners[:, 2:] <= corners[:, :2]).any(1)] = 0
        cell, label = (scores >= THRESHOLD).nonzero().T
        kept = batched_nms(corners[cell], scores[cell, label], label, 0.45)[:ROWS]
        assert len(kept) > 0
        return torch.cat([corners[cell], label[:, None]], 1)[kept]


def random_boxes() -> Tensor:
    low = torch.stack(
        [torch.randint(HEIGHT - 9, (FRAMES, ROWS)), torch.randint(WIDTH - 9, (FRAMES, ROWS))], 2
    )
    boxes = torch.cat(
        [low, low + torch.randint(1, 10, low.shape), torch.randint(CLASSES, (FRAMES, ROWS, 1))], 2
    )
    boxes[0, :2] = torch.tensor([[4, 4, 9, 9, 0], [3, 3, 10, 10, 1]])  # two boxes in one cell
    boxes[3, 3:] = boxes[WITHOUT_EVENTS] = boxes[UNLABELLED] = -1
    return boxes.int()


@dataclass
class Twin:
    """Without batch norm, the microbatch size does not matter."""

    racah: bool
    microbatch: int
    pseudo_weight: float = 0

    def configure(self, bench: Any, inputs: Tensor, boxes: Tensor) -> None:
        labelled = torch.tensor(
            [frame not in UNLABELLED for frame in range(FRAMES)], dtype=torch.uint8
        )
        split = {"images": inputs.numpy(), "boxes": boxes.numpy(), "labelled": labelled.numpy()}
        bench.write_data(CLASSES, train=split, test=split)
        model = {
            "preset": "racah" if self.racah else "small",
            "channels": [8, 6],
            "norm": "auto" if self.microbatch == FRAMES else "none",
        }
        loss = {
            "form": "racah" if self.racah else "giou",
            "reconstruction": RECONSTRUCTION,
            "pseudo_weight": self.pseudo_weight,
            "pseudo_start": 0,
            "pseudo_threshold": THRESHOLD,
        }
        bench.config(
            json.dumps({"name": "detector", "detector": model}),
            loss=json.dumps({"name": "detection", "detection": loss}),
            batch=f"{{global: {FRAMES}, microbatch: {self.microbatch}}}",
            rate=f"{{peak: {GRADIENT_RATE}}}",
            train=f"{{steps: 1, ema: {0.5 if self.pseudo_weight else 0}}}",
            init="{weights: start.safetensors}",
        )

    def __call__(self, bench: Any, report: Any, name: str) -> None:
        model, inputs, boxes = (
            Detector(self.racah, self.microbatch == FRAMES),
            torch.randn(FRAMES, CHANNELS, HEIGHT, WIDTH),
            random_boxes(),
        )
        nn.init.normal_(model.head.weight, std=2 / math.sqrt(model.head.weight[0].numel()))
        before = {key: value.clone() for key, value in model.state_dict().items()}
        save_file(before, bench.path("start.safetensors"))
        self.configure(bench, inputs, boxes)
        raw, back = model.double()(inputs.double())
        targets = {
            frame: boxes[frame].double() for frame in range(FRAMES) if frame not in UNLABELLED
        }
        theirs = model.mean_loss(raw, targets) + RECONSTRUCTION * F.mse_loss(back, inputs.double())
        if self.pseudo_weight:  # in the first step, the teacher equals the student
            theirs = theirs + self.pseudo_weight * model.mean_loss(
                raw, {frame: model.pseudo_labels(raw[frame]) for frame in UNLABELLED}
            )
        theirs.backward()
        report.at_most(
            f"{name}: training loss, relative", abs(bench.train("run")[0] / theirs.item() - 1), 1e-5
        )
        after, exact = (
            bench.export("run"),
            {key: value.grad for key, value in model.named_parameters()},
        )
        rate = GRADIENT_RATE / 2 if self.pseudo_weight else GRADIENT_RATE  # the EMA is exported
        step = {key: (before[key].double() - after[key].double()) / rate for key in exact}
        report.at_most(f"{name}: gradients, relative", distance(step, exact), 1e-4)


# Pseudo-labels of the first step equal the predictions, where the GIoU loss has no derivative.
ALL = [
    (f"twin detector, {name}", twin, False)
    for name, twin in {
        "racah": Twin(True, FRAMES),
        "racah, microbatches of 1": Twin(True, 1),
        "giou": Twin(False, FRAMES),
        "racah, pseudo-labels": Twin(True, FRAMES, PSEUDO_WEIGHT),
        "giou, microbatches of 2": Twin(False, 2),
        "racah, pseudo-labels, microbatches of 2": Twin(True, 2, PSEUDO_WEIGHT),
    }.items()
]

"""The settings that trainer/external/torch_model.cpp sends."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Settings:
    """The parts of the config that affect a PyTorch model."""

    hdf5: dict[str, Any] | None  # the shapes and classes of the HDF5 loader's samples
    loss: dict[str, Any]
    metric: str  # metric.name
    evaluates: bool  # eval.split is not `none`
    deadline_s: float
    balanced: bool  # batch.balance
    clip_norm: float
    training: bool
    plan_only: bool
    weights: str  # trained weights, for evaluation, prediction and export
    init_weights: str
    init_mismatch: str
    init_prefix: str
    compile: bool
    tune: bool  # device.cuda.tune
    names_precision: bool  # the config sets train.precision
    synchronised_norm: bool | None  # model.torch.synchronised_norm; None if it is not set
    recompute: bool
    buffers: list[str]
    reproducible: bool
    overlap: bool
    ranks: int
    transport: str  # transport.name
    rule: str  # sync.name
    local_steps: bool  # replicas differ between synchronisations
    delayed: bool
    check: bool  # model.torch.check

"""Lightning (2.5.3 or later) that saves on SIGTERM, and resumes by itself. It does not import
Lockstep.

lockstep slurm --nodes 2 --checkpoints out --submit -- \
    examples/scripts/lightning_module.py --out out
"""

from __future__ import annotations

import argparse
import os
import zipfile
from pathlib import Path

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class Regression(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.net = nn.Sequential(nn.Linear(16, 64), nn.Tanh(), nn.Linear(64, 1))

    def training_step(self, batch: list[torch.Tensor]) -> torch.Tensor:
        inputs, targets = batch
        return nn.functional.mse_loss(self.net(inputs), targets)

    def configure_optimizers(self) -> torch.optim.Optimizer:
        return torch.optim.AdamW(self.parameters(), lr=3e-3)


def last_complete_checkpoint(out: Path) -> Path | None:
    """Lightning copies a checkpoint from TMPDIR, so a kill can truncate the file that
    ckpt_path="last" would choose."""
    return max(filter(zipfile.is_zipfile, out.glob("*.ckpt")), key=os.path.getmtime, default=None)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("out"))
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--save-every", type=int, default=100)
    args = parser.parse_args()

    lightning.seed_everything(0)
    inputs = torch.randn(4096, 16)
    loader = DataLoader(
        TensorDataset(inputs, inputs.sin().mean(1, keepdim=True)), batch_size=32, shuffle=True
    )
    trainer = lightning.Trainer(
        strategy="ddp",
        # devices x num_nodes must be the number of ranks
        devices=int(os.environ["LOCAL_WORLD_SIZE"]),
        num_nodes=int(os.environ["WORLD_SIZE"]) // int(os.environ["LOCAL_WORLD_SIZE"]),
        max_steps=args.steps,
        logger=False,
        enable_progress_bar=False,
        # Lightning turns SIGTERM into an exception.
        callbacks=[
            ModelCheckpoint(args.out, every_n_train_steps=args.save_every, save_on_exception=True)
        ],
    )
    trainer.fit(Regression(), loader, ckpt_path=last_complete_checkpoint(args.out))


if __name__ == "__main__":
    main()

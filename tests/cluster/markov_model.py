"""markov_model.py FRAMEWORK OUT: trains a small language model with Lightning or with Trainer.

It saves on SIGTERM and resumes by itself, and does not import Lockstep. The text comes from a fixed
Markov chain, whose entropy the loss approaches. The validation loss is written to OUT/loss.
"""

import os
import sys
import time
from pathlib import Path

import torch
from torch import nn
from torch.utils.data import DataLoader

STEPS, BATCH, TOKENS, RATE = 480, 32, 48, 0.01
out = Path(sys.argv[2])
torch.manual_seed(0)
transitions = (
    2.5 * torch.randn(TOKENS, TOKENS, TOKENS // 8) @ torch.randn(TOKENS // 8, TOKENS) / 2
).softmax(2)
text = torch.randint(TOKENS, (2 * STEPS * BATCH + 2048, 18))
for at in range(2, 18):
    text[:, at] = transitions[text[:, at - 2] % 2, text[:, at - 1]].multinomial(1)[:, 0]
validation, training = text[:2048], text[2048:]


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(TOKENS, 32)
        self.layers = nn.Sequential(nn.Linear(64, 128), nn.GELU(), nn.Linear(128, TOKENS))

    def forward(self, tokens):
        if self.training and os.path.exists(f"{out}.slow"):
            time.sleep(0.1)  # the stop signals must find the script training
        embedded = self.embedding(tokens)
        logits = self.layers(torch.cat([embedded[:, :-2], embedded[:, 1:-1]], 2))
        return {"loss": nn.functional.cross_entropy(logits.flatten(0, 1), tokens[:, 2:].flatten())}


def with_lightning(model):
    import lightning
    from lightning.pytorch.callbacks import ModelCheckpoint

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.model = model

        def training_step(self, batch):
            return self.model(batch)["loss"]

        def configure_optimizers(self):
            optimizer = torch.optim.AdamW(self.parameters(), RATE)
            schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, STEPS)
            return [optimizer], [{"scheduler": schedule, "interval": "step"}]

    last = max(out.glob("*.ckpt"), key=os.path.getmtime, default=None)
    lightning.seed_everything(len(list(out.glob("*.ckpt"))))  # a restart repeats its epoch's order
    devices = int(os.environ["LOCAL_WORLD_SIZE"])
    lightning.Trainer(
        strategy="ddp",
        devices=devices,
        num_nodes=int(os.environ["WORLD_SIZE"]) // devices,
        max_steps=STEPS,
        logger=False,
        enable_progress_bar=False,
        callbacks=[ModelCheckpoint(out, save_top_k=-1, save_on_exception=True)],
    ).fit(Module(), DataLoader(training, BATCH, shuffle=True), ckpt_path=last)


def with_trainer(model):
    from transformers import Trainer, TrainingArguments

    options = TrainingArguments(
        output_dir=str(out),
        max_steps=STEPS,
        per_device_train_batch_size=BATCH,
        learning_rate=RATE,
        use_cpu=True,
        disable_tqdm=True,
        enable_jit_checkpoint=True,
    )
    trainer = Trainer(model, options, train_dataset=[{"tokens": each} for each in training])
    trainer.train(resume_from_checkpoint=any(out.glob("checkpoint-*")))
    if trainer.state.global_step < STEPS:
        sys.exit()


model = Model()
{"lightning": with_lightning, "trainer": with_trainer}[sys.argv[1]](model)
if os.environ["RANK"] == "0":
    with torch.no_grad():
        (out / "loss").write_text(str(model.eval()(validation)["loss"].item()))

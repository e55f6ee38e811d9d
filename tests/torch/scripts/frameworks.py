"""Ordinary programs of three frameworks, which know nothing of Lockstep: frameworks.py OUTPUT
FRAMEWORK."""

import os
import sys

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

torch.manual_seed(0)
inputs = torch.randn(96, 16)
data = TensorDataset(inputs, inputs[:, :3].argmax(1))
net = nn.Sequential(nn.Linear(16, 67), nn.Tanh(), nn.Linear(67, 3))
on_gpus = os.environ.get("BACKEND") == "nccl"
output = sys.argv[1] + "-files"


def lightning():
    import lightning as L

    class Classifier(L.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = net

        def training_step(self, batch, _):
            return nn.functional.cross_entropy(self.net(batch[0]), batch[1])

        def validation_step(self, batch, _):
            self.log("loss", self.training_step(batch, _), sync_dist=True)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1)

    devices = int(os.environ["LOCAL_WORLD_SIZE"])
    trainer = L.Trainer(
        accelerator="gpu" if on_gpus else "cpu",
        devices=devices,
        num_nodes=int(os.environ["WORLD_SIZE"]) // devices,
        strategy="ddp",
        max_epochs=2,
        default_root_dir=output,
    )
    trainer.fit(Classifier(), DataLoader(data, 4, shuffle=True, num_workers=1), DataLoader(data, 8))
    return net, trainer.callback_metrics["loss"]


def accelerate():
    from accelerate import Accelerator

    accelerator = Accelerator(gradient_accumulation_steps=2)
    model, optimizer, loader = accelerator.prepare(
        net, torch.optim.SGD(net.parameters(), 0.1), DataLoader(data, 4)
    )
    for x, y in loader:
        with accelerator.accumulate(model):
            accelerator.backward(loss := nn.functional.cross_entropy(model(x), y))
            optimizer.step()
            optimizer.zero_grad()
    losses = accelerator.gather(loss.detach())
    accelerator.end_training()
    return net, losses


def trainer():
    from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments

    rows = [
        {"input_ids": each, "labels": each}
        for each in (torch.randint(50, (32, 1)) + torch.arange(8)) % 50
    ]
    sizes = dict(
        vocab_size=50,
        hidden_size=16,
        intermediate_size=32,
        num_hidden_layers=1,
        num_attention_heads=2,
    )
    model = LlamaForCausalLM(LlamaConfig(**sizes))
    options = dict(
        per_device_train_batch_size=2,
        max_steps=8,
        learning_rate=0.1,
        optim="sgd",
        use_cpu=not on_gpus,
    )
    job = Trainer(
        model,
        TrainingArguments(output, report_to=[], **options),
        train_dataset=rows,
        eval_dataset=rows,
    )
    job.train()
    return model, torch.tensor(job.evaluate()["eval_loss"])


model, loss = globals()[sys.argv[2]]()
torch.save({"weights": model.state_dict(), "loss": loss}, f"{sys.argv[1]}.{os.environ['RANK']}")

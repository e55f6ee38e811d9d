"""Follows drawn.py in a net.py, and replaces its recipe with that of a LightningModule."""
# ruff: noqa: F821

import lightning
import torchmetrics

del loss, metrics, optimizer, sampler, collate, dataset


HOOKS = DRAW["hooks"]


class Curriculum(data.Dataset):
    level = 0.0

    def __init__(self, samples):
        self.samples = samples

    def __len__(self):
        return len(self.samples)

    def __getitem__(self, index):
        x, label = self.samples[index]
        return x + self.level * x.flip(0), label


class Samples(lightning.LightningDataModule):
    def setup(self, stage):
        self.training, self.sets = (
            Curriculum(rows("train", DRAW["samples"])),
            [rows("test", 23), rows("other", 14)],
        )

    def train_dataloader(self):
        if DRAW["data"] == "stream":
            return data.DataLoader(Stream(self.training), 12, drop_last=True)
        return data.DataLoader(
            self.training,
            10,
            sampler=Shuffled(self.training) if DRAW["data"] == "sampler" else None,
        )

    def val_dataloader(self):
        return (
            [data.DataLoader(each, 5) for each in self.sets]
            if DRAW["sets"] == "list"
            else data.DataLoader(self.sets[0], 6)
        )


def datamodule():
    return Samples()


class Module(Net, lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.error = nn.ModuleList(torchmetrics.MeanSquaredError(squared=False) for _ in range(2))
        self.register_buffer("temperature", torch.ones(()))
        self.penalty, self.outputs = 0.0, []

    def on_train_epoch_start(self):
        if self.current_epoch == 1:
            self.net[0].requires_grad_(True)
        if "dataset" in HOOKS and DRAW["data"] != "stream":
            self.trainer.datamodule.training.level += 0.2
        if "attribute" in HOOKS:
            self.penalty = 0.05 * self.current_epoch
        if "buffer" in HOOKS:
            self.temperature *= 0.8
        if "gathers" in HOOKS:
            self.temperature *= (
                self.all_gather(self.net[2].bias.detach().norm()).mean().clamp(0.7, 0.9)
            )

    def training_step(self, batch, batch_idx):
        if DRAW["loss"] == "skips" and batch_idx == 1:
            return None
        factor = (
            1 + self.current_epoch / 4 + batch_idx / 9 + self.global_step / 20
            if DRAW["loss"] == "epoch"
            else 1
        )
        weights = (
            torch.tensor([1.0, 3, 2], device=self.device) if DRAW["loss"] == "weighted" else None
        )
        logits = self(batch[0]) / self.temperature
        penalty = self.penalty * self.net[2].weight.square().sum()
        self.log(
            "train_loss", loss := factor * F.cross_entropy(logits, batch[1], weights) + penalty
        )
        return {"loss": loss} if DRAW["collate"] else loss

    def on_train_batch_end(self, outputs, batch, batch_idx):
        if DRAW["average"]:
            update_average(self)

    def validation_step(self, batch, batch_idx, dataloader_idx=0):
        logits = self(batch[0])
        self.log("val_loss", F.cross_entropy(logits, batch[1]))
        weights = torch.cat([each.flatten() for each in self.parameters()])
        self.log("weights", weights @ torch.arange(len(weights), device=self.device).sin())
        self.outputs += [logits] * ("gathers outputs" in HOOKS)
        if "mean" in DRAW["metrics"]:
            self.log_dict(
                {"index": batch_idx + 0.5 * self.current_epoch, "first": logits[0, 0]},
                batch_size=1 + batch_idx,
            )
        if "count" in DRAW["metrics"] and batch_idx == 2:
            self.log("third", logits.mean())
        if "function" in DRAW["metrics"]:
            self.log(
                "reduced", logits.mean(), reduce_fx=["sum", "min", torch.max][DRAW["seed"] % 3]
            )
        if "not a mean" in DRAW["metrics"]:
            self.log("largest", logits.max(), on_step=True, on_epoch=True)
        if "torchmetrics" in DRAW["metrics"]:
            self.error[dataloader_idx](logits[:, 0], batch[1].float())
            self.log("rmse", self.error[dataloader_idx])

    def configure_optimizers(self):
        monitor = "val_loss/dataloader_idx_1" if DRAW["sets"] == "list" else "val_loss"
        return scheduled(OPTIMIZERS[DRAW["optimizer"]](self.net)[0], 20, monitor=monitor)


def on_validation_epoch_end(self):
    self.log("spread", self.all_gather(torch.cat(self.outputs)).std())
    self.outputs.clear()


if "gathers outputs" in HOOKS and DRAW["sets"] != "list":
    Module.on_validation_epoch_end = on_validation_epoch_end
else:
    HOOKS = [each for each in HOOKS if each != "gathers outputs"]


def model(task):
    torch.manual_seed(DRAW["seed"])
    return Module()

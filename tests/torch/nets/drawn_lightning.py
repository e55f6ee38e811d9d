"""Follows drawn.py in a net.py, and replaces its recipe with that of a LightningModule."""
# ruff: noqa: F821

import lightning
import torchmetrics

del loss, metrics, optimizer, sampler, collate, dataset


class Samples(lightning.LightningDataModule):
    def setup(self, stage):
        self.training, self.sets = rows("train", DRAW["samples"]), [rows("test", 23), rows("other", 14)]

    def train_dataloader(self):
        if DRAW["data"] == "stream":
            return data.DataLoader(Stream(self.training), 12, drop_last=True)
        return data.DataLoader(self.training, 10, sampler=Shuffled(self.training) if DRAW["data"] == "sampler" else None)

    def val_dataloader(self):
        return [data.DataLoader(each, 5) for each in self.sets] if DRAW["sets"] == "list" else data.DataLoader(self.sets[0], 6)


def datamodule():
    return Samples()


class Module(Net, lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.error = nn.ModuleList(torchmetrics.MeanSquaredError(squared=False) for _ in range(2))

    def on_train_epoch_start(self):
        if self.current_epoch == 1:
            self.net[0].requires_grad_(True)

    def training_step(self, batch, batch_idx):
        if DRAW["loss"] == "skips" and batch_idx == 1:
            return None
        factor = 1 + self.current_epoch / 4 + batch_idx / 9 + self.global_step / 20 if DRAW["loss"] == "epoch" else 1
        weights = torch.tensor([1.0, 3, 2], device=self.device) if DRAW["loss"] == "weighted" else None
        self.log("train_loss", loss := factor * F.cross_entropy(self(batch[0]), batch[1], weights))
        return {"loss": loss} if DRAW["collate"] else loss

    def on_train_batch_end(self, outputs, batch, batch_idx):
        if DRAW["average"]:
            update_average(self)

    def validation_step(self, batch, batch_idx, dataloader_idx=0):
        logits = self(batch[0])
        self.log("val_loss", F.cross_entropy(logits, batch[1]))
        if "mean" in DRAW["metrics"]:
            self.log_dict({"index": batch_idx + 0.5 * self.current_epoch, "first": logits[0, 0]}, batch_size=1 + batch_idx)
        if "count" in DRAW["metrics"] and batch_idx == 2:
            self.log("third", logits.mean())
        if "function" in DRAW["metrics"]:
            self.log("reduced", logits.mean(), reduce_fx=["sum", "min", torch.max][DRAW["seed"] % 3])
        if "not a mean" in DRAW["metrics"]:
            self.log("largest", logits.max(), on_step=True, on_epoch=True)
        if "torchmetrics" in DRAW["metrics"]:
            self.error[dataloader_idx](logits[:, 0], batch[1].float())
            self.log("rmse", self.error[dataloader_idx])

    def configure_optimizers(self):
        monitor = "val_loss/dataloader_idx_1" if DRAW["sets"] == "list" else "val_loss"
        return scheduled(OPTIMIZERS[DRAW["optimizer"]](self.net)[0], 20, monitor=monitor)


def model(task):
    torch.manual_seed(DRAW["seed"])
    return Module()

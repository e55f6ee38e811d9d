"""launched.py STYLE DEVICE NAME: trains on two ranks, which the style's launcher starts, and saves
each rank's outputs as NAME.RANK. It knows nothing of Lockstep. Each rank poses as a node."""

import os
import socket
import sys

import torch
import torch.distributed as dist
from torch import nn

STEPS, WIDTH = 20, 128
style, device, name = (each for each in sys.argv[1:] if not each.startswith("--local_rank"))
BACKEND = "nccl" if device == "cuda" else "gloo"
HERE = os.getcwd()
ZERO = dict(
    train_micro_batch_size_per_gpu=8,
    zero_optimization=dict(stage=3, stage3_param_persistence_threshold=0),
)


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.first, self.second = nn.Linear(WIDTH, WIDTH), nn.Linear(WIDTH, WIDTH)
        self.register_buffer("table", torch.randn(WIDTH, WIDTH) / WIDTH)  # DDP broadcasts it

    def forward(self, x):
        return self.second(self.first(x).tanh()) + x @ self.table


def own_device():
    return torch.device("cuda", dist.get_rank()) if device == "cuda" else torch.device("cpu")


def batch(step):
    generator = torch.Generator().manual_seed(2 * step + dist.get_rank())
    return torch.randn(8, WIDTH, generator=generator).to(own_device())


def save(model):
    with torch.no_grad():
        torch.save(model(batch(STEPS)).cpu(), f"{HERE}/{name}.{dist.get_rank()}")


def train(model, optimizer, backward=torch.Tensor.backward):
    for step in range(STEPS):
        backward(model(batch(step)).square().mean())
        optimizer.step()
        optimizer.zero_grad()
    save(model)


def train_with_ddp():
    model = nn.parallel.DistributedDataParallel(Net().to(own_device()))
    train(model, torch.optim.SGD(model.parameters(), 0.01))


def plain(rank=None, port=None):
    if rank is not None:
        os.environ.update(RANK=str(rank), GROUP_RANK=str(rank), WORLD_SIZE="2")
        os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port))
    if device == "cuda":
        torch.cuda.set_device(int(os.environ["RANK"]))
    dist.init_process_group(BACKEND)
    train_with_ddp()
    dist.destroy_process_group()


def spawn():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    torch.multiprocessing.spawn(plain, (port,), nprocs=2)


def slurm():
    plain(int(os.environ["SLURM_PROCID"]), 20000 + int(os.environ["SLURM_JOB_ID"]))


def with_accelerate():
    from accelerate import Accelerator

    accelerator, model = Accelerator(cpu=device == "cpu"), Net()
    if plugin := accelerator.state.deepspeed_plugin:
        plugin.deepspeed_config["train_micro_batch_size_per_gpu"] = 8
        plugin.deepspeed_config["zero_optimization"].update(ZERO["zero_optimization"])
    model, optimizer = accelerator.prepare(model, torch.optim.AdamW(model.parameters(), 1e-5))
    train(model, optimizer, accelerator.backward)
    accelerator.end_training()


def with_deepspeed():
    os.environ["DS_ACCELERATOR"] = device
    import deepspeed.comm.torch

    vars(sys.modules["deepspeed.comm.torch"])["build_shm_op"] = lambda: None  # saves a compilation
    model = Net()
    optimizer = torch.optim.AdamW(model.parameters(), 1e-5)
    engine, *_ = deepspeed.initialize(model=model, optimizer=optimizer, config=ZERO)
    for step in range(STEPS):
        engine.backward(engine(batch(step)).square().mean())
        engine.step()
    save(engine)


def with_lightning():
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = Net()

        def training_step(self, _, step):
            return self.net(batch(step)).square().mean()

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

        def on_train_end(self):
            save(self.net)

    options = dict(max_epochs=1, barebones=True, use_distributed_sampler=False)
    trainer = lightning.Trainer(accelerator=device, devices=2, strategy="ddp", **options)
    trainer.fit(Module(), torch.utils.data.DataLoader(range(STEPS)))


def with_ray():
    import ray
    from ray.train import RunConfig, ScalingConfig
    from ray.train.torch import TorchTrainer

    ray.init("local", num_cpus=4, include_dashboard=False, _node_ip_address="127.0.0.1")
    scaling, run = ScalingConfig(num_workers=2), RunConfig(storage_path=f"{HERE}/ray")
    TorchTrainer(train_with_ddp, scaling_config=scaling, run_config=run).fit()


if __name__ == "__main__":
    if style != "with_ray":
        os.environ["GROUP_RANK"] = os.environ.get("LOCAL_RANK", "0")
    globals()[style]()

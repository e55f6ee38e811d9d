"""A GAN that learns a 2-D Gaussian, with its own training loop: mpirun -n 2 python3 gan.py"""

import argparse

import lockstep  # first, so that a conda build can load its runtime libraries
import torch
from torch import nn
from torch.nn.functional import softplus

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--steps", type=int, default=400)
parser.add_argument("--compression", default="powersgd:rank=2")
parser.add_argument("--device", default="cuda" if torch.cuda.is_available() else "cpu")
args = parser.parse_args()

lockstep.init()
if args.device == "cuda":
    torch.cuda.set_device(lockstep.local_rank() % torch.cuda.device_count())
torch.manual_seed(lockstep.rank())  # each rank draws its own samples


def network(outputs: int, lr: float) -> tuple[nn.Module, torch.optim.Optimizer]:
    model = nn.Sequential(
        nn.Linear(2, 32), nn.ELU(), nn.Linear(32, 32), nn.ELU(), nn.Linear(32, outputs)
    )
    lockstep.broadcast_parameters(model.to(args.device).state_dict())
    optimizer = torch.optim.Adam(model.parameters(), lr, betas=(0.5, 0.99))
    return model, lockstep.DistributedOptimizer(
        optimizer, model.named_parameters(), compression=args.compression
    )


def noise(samples: int = 64) -> torch.Tensor:
    return torch.randn(samples, 2).to(args.device)


generator, generator_optimizer = network(2, lr=1e-3)
discriminator, discriminator_optimizer = network(1, lr=4e-3)
schedule = torch.optim.lr_scheduler.CosineAnnealingLR(generator_optimizer, args.steps)

for _ in range(args.steps):
    real, fake = 2 + noise() / 2, generator(noise())
    discriminator.zero_grad()
    softplus(-discriminator(real)).mean().backward()
    softplus(discriminator(fake.detach())).mean().backward()
    discriminator_optimizer.step()

    generator.zero_grad()
    softplus(-discriminator(fake)).mean().backward()
    generator_optimizer.step()
    schedule.step()

samples = lockstep.allgather(generator(noise(1000)).detach())
if lockstep.rank() == 0:
    print(
        f"mean {samples.mean():.2f} (target 2), standard deviation {samples.std():.2f} (target 0.5)"
    )

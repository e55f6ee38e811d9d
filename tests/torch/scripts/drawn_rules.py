"""Trains drawn DDP scripts, one after another: drawn_rules.py DRAWS.json

A draw names its behaviours. `train()` reaches other ranks only through a World. The one here is
plain torch.distributed, and ignores the methods by which a script declares what it does. The one
in rule_oracle.py needs those, because it observes nothing.
"""

import contextlib
import copy
import json
import math
import os
import pickle
import sys
import time

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper

FEATURES, CLASSES = 32, 12
PROTOTYPES = 3 * torch.eye(CLASSES, FEATURES)


class World:
    def __init__(self):
        dist.init_process_group("gloo")
        self.rank, self.ranks = dist.get_rank(), dist.get_world_size()

    wrap = staticmethod(nn.parallel.DistributedDataParallel)
    barrier = staticmethod(dist.barrier)
    all_reduce = staticmethod(dist.all_reduce)
    broadcast = staticmethod(dist.broadcast)

    def declare(self, event, *arguments):
        pass

    def save(self, way, net, path):
        SAVES[way](self.rank, net, path)


def after(seconds, save):
    """Saves once the other ranks have gone on to wait."""
    time.sleep(seconds)
    save()


def by_all(rank, net, path):
    torch.save(net.state_dict(), f"{path}.{rank}" if rank else path)


def before_barrier(rank, net, path):
    if rank == 0:
        after(0.2, lambda: torch.save(net.state_dict(), path))
    dist.barrier()


def between_barriers(rank, net, path):
    dist.barrier()
    before_barrier(rank, net, path)


def before_broadcast(rank, net, path):
    if rank == 0:
        torch.save(dict(net.named_parameters()), path)
    dist.broadcast_object_list([path])


def as_copy(rank, net, path):
    if rank == 0:
        copied = copy.deepcopy(net)
    dist.all_reduce(torch.ones(1))
    if rank == 0:
        torch.save(copied.state_dict(), path)


def of_clones(rank, net, path):
    if rank == 0:
        torch.save({name: each.detach().clone() for name, each in net.named_parameters()}, path)
    dist.barrier()


def converted(rank, net, path):
    if rank == 0:
        torch.save({name: each.float() for name, each in net.double().state_dict().items()}, path)
        net.float()
    dist.barrier()


def while_polling(rank, net, path):
    if rank == 0:
        torch.save(pickle.loads(pickle.dumps(net)).state_dict(), path)
    while not os.path.exists(path):
        time.sleep(0.05)


def while_exiting(rank, net, path):
    if rank == 0:
        after(0.3, lambda: torch.save({k: v.clone() for k, v in net.state_dict().items()}, path))


def after_destroy(rank, net, path):
    dist.destroy_process_group()
    while_exiting(rank, net, path)


SAVES = (by_all, before_barrier, between_barriers, before_broadcast, as_copy, of_clones, converted)
SAVES = {each.__name__: each for each in (*SAVES, while_polling, while_exiting, after_destroy)}


class Momentum(torch.optim.Optimizer):
    """SGD with momentum, in which subclasses choose what the update starts from."""

    def __init__(self, parameters, world):
        super().__init__(parameters, {"lr": 0.1})
        self.world = world

    def direction(self, each):
        buffer = self.state[each].setdefault("momentum_buffer", torch.zeros_like(each))
        return buffer.mul_(0.5).add_(each.grad) * self.param_groups[0]["lr"]

    def step(self, closure=None):
        if closure is not None:
            closure()
        with torch.no_grad():
            for index, each in enumerate(self.param_groups[0]["params"]):
                self.update(index, each)


class MasterInState(Momentum):
    def update(self, index, each):
        master = self.state[each].setdefault("high", each.detach().double())
        each.copy_(master.sub_(self.direction(each)))

    def masters(self):
        return [(state["high"], each) for each, state in self.state.items()]


class MasterInAttribute(Momentum):
    def __init__(self, parameters, world):
        super().__init__(parameters, None)
        self.high = [each.detach().double() for each in parameters]

    def update(self, index, each):
        each.copy_(self.high[index].sub_(self.direction(each)))

    def masters(self):
        return list(zip(self.high, self.param_groups[0]["params"]))


class MasterInNumpy(Momentum):
    def __init__(self, parameters, world):
        super().__init__(parameters, None)
        self.high = [each.detach().double().numpy() for each in parameters]

    def update(self, index, each):
        self.high[index] -= self.direction(each).numpy()
        each.copy_(torch.from_numpy(self.high[index]))


class Lookahead(Momentum):
    def update(self, index, each):
        state = self.state[each]
        slow = state.setdefault("slow", each.detach().clone())
        state["count"] = state.get("count", 0) + 1
        each.sub_(self.direction(each))
        if state["count"] % 3 == 0:
            each.copy_(slow.lerp_(each, 0.5))

    def masters(self):
        is_equal = all(state["count"] % 3 == 0 for state in self.state.values())
        return [(state["slow"], each) for each, state in self.state.items() if is_equal]

    def has_earlier_weights(self):
        return not self.masters()


class Divided(Momentum):
    """Each rank updates some of the tensors, like distributed Muon."""

    def update(self, index, each):
        if index % self.world.ranks == self.world.rank:
            each.sub_(self.direction(each))
        self.world.broadcast(each.data, index % self.world.ranks)


class OnMasters(torch.optim.SGD):
    """Has copies in place of the parameters. The script moves the gradients and the weights."""

    def __init__(self, parameters, is_flat):
        self.low, self.is_flat = parameters, is_flat
        high = [each.detach().double() for each in parameters]
        high = [torch.cat([each.flatten() for each in high])] if is_flat else high
        super().__init__([each.requires_grad_() for each in high], lr=0.1, momentum=0.5)

    def split(self, tensors):
        if self.is_flat:
            tensors = tensors[0].split([each.numel() for each in self.low])
        return [(part.view(each.shape), each) for part, each in zip(tensors, self.low)]

    def masters(self):
        return self.split([each.data for each in self.param_groups[0]["params"]])

    def take_gradients(self):
        high = self.param_groups[0]["params"]
        for each in high:
            each.grad = torch.empty_like(each)
        for gradient, each in self.split([each.grad for each in high]):
            gradient.copy_(each.grad)


OPTIMIZERS = {
    "sgd": lambda p, world: [torch.optim.SGD(p, lr=0.1, momentum=0.5)],
    "adamw": lambda p, world: [torch.optim.AdamW(p, lr=0.01, betas=(0.5, 0.999), eps=1e-3)],
    "two_optimizers": lambda p, world: [
        torch.optim.SGD(p[:1], lr=0.1),
        torch.optim.Adam(p[1:], lr=0.01, betas=(0.5, 0.999), eps=1e-3),
    ],
    "master_in_state": lambda p, world: [MasterInState(p, None)],
    "master_in_attribute": lambda p, world: [MasterInAttribute(p, None)],
    "master_as_parameter": lambda p, world: [OnMasters(p, is_flat=False)],
    "flat_master": lambda p, world: [OnMasters(p, is_flat=True)],
    "lookahead": lambda p, world: [Lookahead(p, None)],
    "master_in_numpy": lambda p, world: [MasterInNumpy(p, None)],
    "divided": lambda p, world: [Divided(p, world)],
}


class Net(nn.Module):
    """Mostly linear, so that even one average at the end keeps what each rank has learnt."""

    def __init__(self, seed):
        super().__init__()
        self.first, self.second = nn.Linear(FEATURES, 40), nn.Linear(40, CLASSES)
        self.direct = nn.Linear(FEATURES, CLASSES, bias=False)
        generator = torch.Generator().manual_seed(seed)
        for each in self.parameters():
            bound = 0.005 if each is self.direct.weight else 0.2
            each.data.uniform_(-bound, bound, generator=generator)

    def forward(self, x):
        return self.direct(x) + 0.1 * self.second(self.first(x).tanh())


class Overriding(Net):
    """Defines the methods of nn.Module through each other, as wrappers and adapters do."""

    def parameters(self):
        return [each for _, each in self.named_parameters()]

    def named_parameters(self, *arguments, **keywords):
        yield from super().named_parameters(*arguments, **keywords)

    def state_dict(self, *arguments, **keywords):
        assert self.parameters()
        return super().state_dict(*arguments, **keywords)

    def train(self, mode=True):
        self.training = mode
        for each in self.children():
            each.train(mode)
        return self


def samples(labels, generator):
    return PROTOTYPES[labels] + 0.1 * torch.randn(len(labels), FEATURES, generator=generator)


@torch.no_grad()
def assign(net, values):
    for each, value in zip(net.parameters(), values):
        each.data.copy_(value)


class Training:
    def __init__(self, world, draw):
        self.world, self.draw, self.has = world, draw, set(draw["behaviours"]).__contains__
        self.net = net = (Overriding if self.has("overridden_methods") else Net)(draw["seed"])
        if self.has("activation_checkpointing"):
            net.second = checkpoint_wrapper(net.second)
        self.generator = torch.Generator().manual_seed(1000 * draw["seed"] + world.rank)
        self.mask = torch.arange(net.first.weight.numel()).view_as(net.first.weight) % 3 > 0
        self.apply_mask()
        net.first.requires_grad_(not self.has("frozen_layer"))
        self.initial = copy.deepcopy(net.state_dict())
        self.average = [each.detach().clone() for each in net.parameters()]
        self.model = world.wrap(net)
        self.trainable = [each for each in net.parameters() if each.requires_grad]
        held = self.trainable[1:] if self.has("added_parameter") else self.trainable
        held = held[:-1] if self.has("manual_update") else held
        self.optimizers = OPTIMIZERS[draw["optimizer"]](held, world)
        self.scaler = torch.amp.GradScaler("cpu") if self.has("grad_scaler") else None
        if self.has("own_hook"):
            self.model.register_comm_hook(None, lambda state, bucket: None)

    def apply_mask(self):
        if self.has("mask"):
            self.net.first.weight.data *= self.mask

    def backward(self, step):
        for each in self.trainable:
            each.requires_grad_(True).grad = None
        own = torch.arange(self.world.rank, CLASSES, self.world.ranks).repeat(2)
        if self.has("pass_without_gradients") and torch.rand(1, generator=self.generator) < 0.5:
            with torch.no_grad():
                self.net(PROTOTYPES)
        passes = 3 if self.has("accumulation") or self.has("no_sync") else 1
        for index in range(passes):
            is_silent = self.has("no_sync") and index < passes - 1
            with self.model.no_sync() if is_silent else contextlib.nullcontext():
                errors = self.model(samples(own, self.generator)) - torch.eye(CLASSES)[own]
                loss = errors.square().sum(1).mean() / 4
                scaled = loss / passes
                if self.scaler is not None:
                    overflows = (step, self.world.rank) == (4, self.world.ranks - 1)
                    scaled = self.scaler.scale(scaled * (math.inf if overflows else 1))
                scaled.backward()
            if not is_silent:
                self.world.declare("backward", self)
        if self.has("logged_loss"):
            self.world.all_reduce(loss.detach())
        if self.has("clipped_gradients"):
            nn.utils.clip_grad_norm_(self.trainable, 1.0)
        if self.has("frozen_during_step"):
            self.net.requires_grad_(False)

    def step(self, step):
        if self.has("added_parameter") and step == 7:
            self.optimizers[0].add_param_group({"params": self.trainable[:1]})
        self.world.declare("before_step", self)
        if self.has("closure"):
            self.optimizers[0].step(lambda: self.backward(step))
            return self.world.declare("step", self, True)
        self.backward(step)
        in_last_group = self.world.rank >= self.world.ranks - self.draw["members"] > 0
        skips = self.has("group_skips") and in_last_group and step in (5, 6, 12)
        for optimizer in () if skips else self.optimizers:
            if isinstance(optimizer, OnMasters):
                optimizer.take_gradients()
            self.scaler.step(optimizer) if self.scaler else optimizer.step()
            if isinstance(optimizer, OnMasters):
                for master, each in optimizer.masters():
                    each.data.copy_(master)
        if self.scaler is not None:
            self.scaler.update()
            skips = skips or step == 4
        self.world.declare("step", self, not skips)

    def after_step(self, step):
        self.apply_mask()
        if self.has("manual_update"):
            self.trainable[-1].data -= 0.1 * self.trainable[-1].grad
        for each in self.net.parameters() if self.has("broadcast_weights") else ():
            self.world.broadcast(each.data, 0)
        if self.has("schedule"):
            for group in self.optimizers[0].param_groups:
                group["lr"] *= 0.99
        weights = self.net.state_dict().values() if self.has("ema") else self.net.parameters()
        for average, each in zip(self.average, weights):
            average.lerp_(each.detach(), 0.1)
        if self.has("barrier_per_step"):
            self.world.barrier()
        if self.has("rollback") and step == 14:
            self.net.load_state_dict(self.initial)
            self.world.declare("jump")
        if self.has("structured_pruning") and step == 17:
            self.net.first.weight.data[:, torch.arange(FEATURES) % 4 > 0] = 0
            self.world.declare("jump")

    def evaluate(self):
        self.model.eval()
        with torch.no_grad():
            self.net(PROTOTYPES)
        self.model.train()

    def evaluate_average(self, on_all=False):
        kept = [each.detach().clone() for each in self.net.parameters()]
        assign(self.net, self.average)
        on_all and self.world.declare("read_average", self.net)
        self.evaluate()
        assign(self.net, kept)

    def end_epoch(self):
        is_first = self.world.rank == 0
        if self.has("ema_swap"):
            self.evaluate_average(on_all=True)
        if self.has("evaluation_without_eval"):
            with torch.no_grad():
                self.net(PROTOTYPES)
        if self.has("ema_swap_on_rank_0"):
            is_first and self.evaluate_average()
            self.world.barrier()
        if self.has("evaluation"):
            self.evaluate()
            self.world.declare("read", self)
        if self.has("evaluation_on_rank_0"):
            is_first and self.evaluate()
            self.world.barrier()
            self.world.declare("read", self)

    def run(self):
        for step in range(1, self.draw["steps"] + 1):
            self.step(step)
            self.after_step(step)
            if step % 11 == 0 or step == self.draw["steps"]:
                self.end_epoch()
            if self.has("checkpoint_on_rank_0") and step == 9 and self.world.rank == 0:
                torch.save(self.net.state_dict(), os.devnull)


def fit_probe():
    probe = nn.Linear(FEATURES, 1)
    optimizer = torch.optim.SGD(probe.parameters(), lr=0.01)
    for _ in range(30):
        optimizer.zero_grad()
        probe(PROTOTYPES).square().mean().backward()
        optimizer.step()


def train(world, draw):
    training = Training(world, draw)
    training.run()
    if training.has("probe_on_rank_0") and world.rank == 0:
        fit_probe()
    if training.has("second_model"):
        world.declare("read", training)
        Training(world, {**draw, "behaviours": [], "optimizer": "sgd", "steps": 9}).run()
    world.save(draw["save"], training.net, f"model-{draw['seed']}")


if __name__ == "__main__":
    with open(sys.argv[1]) as file:
        draws = json.load(file)
    world = World()
    for draw in draws:
        train(world, draw)

"""Simulates scripts/drawn_rules.py under a rule, as docs/reference/synchronisation.md defines it.

The ranks are threads of this process, and one of them computes each collective for all. It imports
nothing of Lockstep.
"""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import torch
from scripts.drawn_rules import OnMasters, train


def mean_into(tensors):
    mean = torch.stack([each.data for each in tensors]).mean(0)
    for each in tensors:
        each.data.copy_(mean)


def masters_of(training):
    pairs = [pair for each in training.optimizers for pair in getattr(each, "masters", list)()]
    is_current = all(torch.equal(master.to(each.dtype), each) for master, each in pairs)
    return pairs if is_current else []


def held_by(training):
    if isinstance(training.optimizers[0], OnMasters):
        return training.optimizers[0].low
    groups = (group for each in training.optimizers for group in each.param_groups)
    return [each for group in groups for each in group["params"]]


def state_of(training):
    """Returns the optimizers' tensors that have a value per weight."""
    found = {}
    for number, optimizer in enumerate(training.optimizers):
        parameters = [each for group in optimizer.param_groups for each in group["params"]]
        for index, each in enumerate(parameters):
            for key, value in optimizer.state.get(each, {}).items():
                if torch.is_tensor(value) and value.shape == each.shape:
                    found[number, index, key] = value
    return found


def average_state(trainings, masters=()):
    """Returns the bytes of one replica. The masters follow their weights, and need not be sent."""
    states = list(map(state_of, trainings))
    keys = set(states[0]).intersection(*states)
    for key in keys:
        mean_into([each[key] for each in states])
    return sum(states[0][key].nbytes for key in keys if states[0][key].data_ptr() not in masters)


@contextlib.contextmanager
def masters_following(trainings):
    pairs = [
        (master, each, each.detach().clone()) for t in trainings for master, each in masters_of(t)
    ]
    yield
    for master, each, before in pairs:
        master.data += each.data.double() - before.double()


class Rule:
    """All ranks' state. Its methods get one argument per rank."""

    def __init__(self, rule, fallback):
        """`fallback` is None, or the announced step and what it has followed: that step, a read, or
        the backward pass with this number."""
        self.rule, self.fallback = rule, fallback
        self.members = rule["ranks"] // rule["groups"]
        self.steps = self.passes = 0
        self.is_ddp = False
        self.saved = {}
        self.bytes = 0  # that each group has sent to the others since the last save
        self.equal_bytes = 0  # those that it has not sent, because the replicas were equal

    def wrap(self, nets):
        self.nets = nets
        self.anchors, self.momenta = {}, {}
        self.steps_in_period = [0] * len(nets)
        self.has_jumped = self.averages_state = False

    def falls_back(self, event, trainings):
        if self.fallback == (self.steps, event) and not self.is_ddp:
            self.is_ddp = True
            self.read(trainings)
        return self.is_ddp

    def before_step(self, trainings):
        for index, each in enumerate(trainings[0].net.parameters()):
            if index not in self.anchors and any(each is held for held in held_by(trainings[0])):
                self.anchors[index] = each.detach().clone()
                self.momenta[index] = torch.zeros_like(each)

    def backward(self, trainings):
        self.passes += 1
        size = len(trainings) if self.falls_back(self.passes, trainings) else self.members
        gradients = [[each.grad for each in training.trainable] for training in trainings]
        for first in range(0, len(trainings), size):
            for same in zip(*gradients[first : first + size]):
                mean_into(same)
        if not all(each.isfinite().all() for own in gradients for each in own):
            for each in (each for own in gradients for each in own):
                each.fill_(torch.nan)

    def step(self, trainings, has_stepped):
        self.steps += has_stepped[0]
        self.passes = 0
        self.steps_in_period = [n + each for n, each in zip(self.steps_in_period, has_stepped)]
        if self.falls_back("step", trainings):
            self.read(trainings)
        elif all(has_stepped) and min(self.steps_in_period) >= self.rule["period"]:
            self.steps_in_period = [0] * len(trainings)
            self.outer_step(trainings)

    def outer_step(self, trainings):
        rate, momentum = self.rule["rate"], self.rule["momentum"]
        first = trainings[0].optimizers[0]
        self.averages_state |= getattr(first, "has_earlier_weights", bool)()
        masters = {master.data_ptr() for master, _ in masters_of(trainings[0])}
        replicas = list(zip(*(each.net.parameters() for each in trainings)))
        with masters_following(trainings):
            for index, anchor in self.anchors.items():
                self.bytes += anchor.nbytes
                mean = torch.stack([each.data for each in replicas[index]]).mean(0)
                if self.has_jumped:
                    anchor.copy_(mean)
                    self.momenta[index].zero_()
                else:
                    buffer = self.momenta[index].mul_(momentum).add_(anchor - mean)
                    anchor -= rate * (anchor - mean + momentum * buffer)
                for each in replicas[index]:
                    each.data.copy_(anchor)
        self.has_jumped = False
        if self.averages_state or self.rule["state"] == "average":
            self.bytes += average_state(trainings, masters)
        elif self.rule["state"] == "reset":
            for state in map(state_of, trainings):
                for (_, _, key), each in state.items():
                    if key in ("momentum_buffer", "exp_avg"):
                        each.zero_()

    def jump(self):
        self.has_jumped = True

    def read(self, trainings):
        self.is_ddp = self.is_ddp or self.fallback == (self.steps, "read")
        with masters_following(trainings):
            has_differed = self.average([each.net for each in trainings])
        if has_differed and self.is_ddp:
            average_state(trainings)

    def read_average(self, nets):
        self.average(nets)

    def average(self, nets):
        replicas = list(zip(*(each.parameters() for each in nets)))
        differing = [same for same in replicas if not all(torch.equal(same[0], e) for e in same)]
        for same in replicas:
            if all(torch.allclose(same[0], each, rtol=0, atol=1e-7) for each in same):
                self.equal_bytes += same[0].nbytes
            else:
                self.bytes += same[0].nbytes
        for same in differing:
            mean_into(same)
        return bool(differing)

    def save(self, nets, paths):
        self.average(nets)
        self.average(self.nets)  # torch.save() also averages a later model
        counts = (each * self.rule["groups"] for each in (self.bytes, self.equal_bytes))
        self.saved[paths[0]] = nets[0].state_dict(), *counts
        self.bytes = self.equal_bytes = 0

    def broadcast(self, tensors, roots):
        for each in tensors:
            each.copy_(tensors[roots[0]].clone())


class Replica:
    """Stands for DistributedDataParallel."""

    no_sync = contextlib.nullcontext

    def __init__(self, net):
        self.net, self.eval, self.train = net, net.eval, net.train

    def __call__(self, x):
        return self.net(x)


class World:
    def __init__(self, rank, rule, meeting, calls):
        self.rank, self.ranks = rank, len(calls)
        self.rule, self.meeting, self.calls = rule, meeting, calls

    def declare(self, event, *arguments):
        self.calls[self.rank] = arguments
        if self.meeting.wait() == 0:
            with torch.no_grad():
                getattr(self.rule, event)(*zip(*self.calls))
        self.meeting.wait()

    def wrap(self, net):
        self.declare("wrap", net)
        return Replica(net)

    def broadcast(self, tensor, root):
        self.declare("broadcast", tensor, root)

    def save(self, way, net, path):
        self.declare("save", net, path)

    def barrier(self):
        pass

    def all_reduce(self, tensor):
        pass


def simulate(rule, draws, fallback=None):
    """Returns the saved weights and Rule's two counts of bytes for all groups, by path."""
    ranks = rule["ranks"]
    shared = Rule(rule, fallback), threading.Barrier(ranks), [None] * ranks

    def run(rank):
        try:
            for each in draws:
                train(World(rank, *shared), each)
        except threading.BrokenBarrierError:
            pass  # another thread raises the cause
        except BaseException:
            shared[1].abort()
            raise

    with ThreadPoolExecutor(ranks) as pool:
        list(pool.map(run, range(ranks)))
    return shared[0].saved

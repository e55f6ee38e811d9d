"""The states of a synchronisation rule on one rank, and the transitions between them."""

from __future__ import annotations

from enum import Enum, auto


class State(Enum):
    EQUAL = auto()  # the replicas are equal, unless the script has changed their weights since
    APART = auto()  # the groups have used their own gradients
    STOPPING = auto()  # the replicas are averaged after every step, because a save may follow
    FALLING_BACK = auto()  # all ranks average their gradients, and the replicas after every step
    SYNCHRONOUS = auto()  # plain DDP


class Event(Enum):
    LOCAL_WORK = auto()  # a backward pass or a step within the group
    SYNCHRONISED = auto()
    STOP = auto()
    VIOLATION = auto()  # a check of checks.py has failed
    STAYED_EQUAL = auto()  # a step has left the replicas equal


# Any other event leaves the state unchanged.
TRANSITIONS = {
    (State.EQUAL, Event.LOCAL_WORK): State.APART,
    (State.EQUAL, Event.STOP): State.STOPPING,
    (State.EQUAL, Event.VIOLATION): State.FALLING_BACK,
    (State.APART, Event.SYNCHRONISED): State.EQUAL,
    (State.APART, Event.STOP): State.STOPPING,
    (State.APART, Event.VIOLATION): State.FALLING_BACK,
    (State.STOPPING, Event.VIOLATION): State.FALLING_BACK,
    (State.FALLING_BACK, Event.STAYED_EQUAL): State.SYNCHRONOUS,
}


class Reason(Enum):
    """Why a rank requests a synchronisation."""

    PERIOD = auto()  # its period is over
    STEP = auto()  # its state requires equal replicas after every step
    READ = auto()  # the script is about to evaluate, copy or save the weights
    AUDIT = auto()  # only the checks are due

"""Connects this rank with the others."""

from __future__ import annotations

import contextlib
import json
import os

from ..._base import job, torch_private
from ..._base.library import COMMUNICATION, LockstepError
from ..options import Options
from .agent import VARIABLE
from .arrival import Arrival
from .carrier import Carrier, calm_gloo_threads
from .lifeline import Lifeline


class Hosts:
    """What takes the place of MPI and its launcher."""

    def __init__(self, options: Options) -> None:
        """Collective. Raises LockstepError if the ranks cannot connect."""
        self.agent_file = os.environ.pop(VARIABLE, "")
        try:
            self.arrival = arrival = Arrival(options)
            # All of Lockstep's groups share one device, and so one port and one thread.
            interface = os.environ.get("GLOO_SOCKET_IFNAME", "").partition(",")[0]
            device = torch_private.gloo_device(interface, arrival.own_address())
            self.lifeline = Lifeline(arrival, device)
            self.carrier = Carrier(arrival.store, device, arrival.rank, arrival.nodes)
        except LockstepError:
            raise
        except RuntimeError as error:
            hint = "allow TCP between the hosts; GLOO_SOCKET_IFNAME selects the interface"
            problem = "the ranks cannot connect: " + str(error).partition("\n")[0]
            raise LockstepError(problem, hint, COMMUNICATION) from None
        calm_gloo_threads()
        job.hosts = self

    def tell_agent(self, **facts: object) -> None:
        """Leaves facts for the next launch, if Lockstep's agent has started this rank."""
        with contextlib.suppress(OSError), open(self.agent_file, "a") as file:
            file.write(json.dumps(facts) + "\n")

"""Connects this rank with the others."""

from __future__ import annotations

import contextlib
import json
import math
import os
import threading
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Any

from ..._base import job, torch_private
from ..._base.group import NO_DEADLINE, Group
from ..._base.library import COMMUNICATION, LockstepError
from ..options import Options
from . import plain_data, sockets
from .agent import VARIABLE, facts_in
from .arrival import Arrival, Meeting, RankPatience
from .carrier import Carrier, calm_gloo_threads
from .lifeline import Lifeline

CONNECT_WITHIN_S = 45
HINT = "allow TCP between the hosts on all ports; GLOO_SOCKET_IFNAME selects the interface"


class Hosts:
    """What takes the place of MPI and its launcher."""

    def __init__(self, options: Options, meeting: Meeting | None = None) -> None:
        """Collective. Raises LockstepError if the ranks cannot connect."""
        self.lifeline: Lifeline | None = None  # the launcher of an attached rank has that job
        self.agent_file = os.environ.pop(VARIABLE, "")
        try:
            self.arrival = Arrival(options, meeting or Meeting.from_variables())
            self._introduce_agents()
            self._connect(options)
        except LockstepError:
            raise
        except RuntimeError as error:
            problem = "the ranks cannot connect: " + str(error).partition("\n")[0]
            raise LockstepError(problem, HINT, COMMUNICATION) from None
        calm_gloo_threads()
        job.hosts = self

    def _introduce_agents(self) -> None:
        """Collective. Tells each agent where that of rank 0 serves the store of ending.py."""
        arrival = self.arrival
        if arrival.rank == 0:
            port = self.agent_file and facts_in(Path(self.agent_file)).get("port")
            arrival.store.set("agents", json.dumps(port and [arrival.own_address(), port]))
        if self.agent_file:
            self.tell_agent(agents=json.loads(arrival.store.get("agents")))

    def _connect(self, options: Options) -> None:
        """Collective. Creates the Lifeline and the Carrier on another thread, because Gloo waits in
        silence. This one names the hosts without a connection if that takes too long."""
        arrival, before = self.arrival, sockets.descriptors()
        # All of Lockstep's groups share one device, and so one port and one thread.
        interface = os.environ.get("GLOO_SOCKET_IFNAME", "").partition(",")[0]
        device = torch_private.gloo_device(interface, arrival.own_address())
        ports = sockets.listening(sockets.descriptors() - before)
        own = f"{interface or arrival.own_address()}:{min(ports, default='*')}"
        connected: Future[Any] = Future()
        deadline_s = options.deadline_s if "run.deadline_s" in options.settings else math.inf

        def connect() -> None:
            try:
                if not options.is_attached:
                    self.lifeline = Lifeline(arrival, device, deadline_s)
                connected.set_result(Carrier(arrival.store, device, arrival.rank, arrival.nodes))
            except Exception as error:
                connected.set_exception(error)

        patience = RankPatience(options, warns=False)
        patience.limit_s = min(deadline_s, CONNECT_WITHIN_S + arrival.size / 10)
        threading.Thread(target=connect, name="lockstep connects", daemon=True).start()
        while not wait([connected], 1).done:
            reached = sockets.silences(sockets.descriptors() - before)
            ends = {host: card["ends"][0] for host, card in zip(arrival.hosts, arrival.cards)}
            del ends[arrival.hosts[arrival.rank]]
            missing = ", ".join(f"{k} ({v})" for k, v in ends.items() if v not in reached)
            others = missing or "all ranks"
            patience.pause(f"rank {arrival.rank} at {own} has not connected with {others}", HINT)
        self.carrier = connected.result()

    def world(self) -> Group:
        """Collective, once. Returns the main thread's group of all ranks."""
        world = Group.connect(self.carrier.context, NO_DEADLINE, self.carrier)
        world.pickle = plain_data
        return world

    def tell_agent(self, **facts: object) -> None:
        """Leaves facts for the next launch, if Lockstep's agent has started this rank."""
        with contextlib.suppress(OSError), open(self.agent_file, "a") as file:
            file.write(json.dumps(facts) + "\n")

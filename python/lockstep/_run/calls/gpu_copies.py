"""Creates the copies of a GPU: it loads and tests the kernels, and connects the courier
(comm/copies/courier.h) with the ranks that keep this one or that it keeps."""

from __future__ import annotations

import contextlib
import functools
import os
import secrets
import socket
import struct
from collections.abc import Callable, Mapping
from typing import Any

import torch

from ..._base import job
from ..._base.library import LockstepError
from ..._base.torch_private_dispatch import group_timeout
from ..compression import gpu_kernels
from ..distributed.context import Context
from ..hosts.arrival import is_loopback
from ..hosts.sockets import kept_alive
from .copies import HEADER_BYTES, Copies, Layout, OnGpu, Part
from .delivery import Keepers

SOURCE = "comm/copies/difference_kernels.cuh"
KERNELS = "survey_part", "encode_tiles", "join_tiles", "decode_tiles"
CONNECT_S = 30
GREETING = struct.Struct("!16sI")  # the listener's token, and the caller's rank
TIME_VALUE = struct.Struct("ll")
Gather = Callable[[Any], list[Any]]  # returns the objects of all members


def _kernels(device: torch.device) -> list[int | None]:
    return [each.value for each in gpu_kernels.load(device, SOURCE, KERNELS).values()]


def looped(device: torch.device, room: int) -> Copies:
    """Returns copies in which this GPU is its own keeper. A wrong result does not end the job."""
    kernels, stream = _kernels(device), torch.cuda.current_stream(device).cuda_stream
    ends = dict(enumerate(socket.socketpair()))
    _configure(ends, CONNECT_S)
    there, back = (each.detach() for each in ends.values())
    copies = Copies(1, room, OnGpu(kernels, stream, [there], [back]))
    copies.end()
    return copies


def _loops_back(copies: Copies, values: torch.Tensor, step: int) -> bool:
    """Sends values to this same GPU, and returns whether they arrive."""
    own = values.view(torch.uint8)
    capacity, _ = copies.capacities([len(own)] * 2)
    header, code = own.new_empty(HEADER_BYTES + capacity).split([HEADER_BYTES, capacity])
    copies.send(Part(own, header, code), Layout.of(values.dtype), step, step)
    copies.receive([Part(result := torch.zeros_like(own), header, code)])
    return torch.equal(result, own)


@functools.cache
def why_kernels_fail(device: torch.device) -> str:
    """Returns "" if the codec works on this GPU. The test has partial tiles and spills."""
    try:
        if torch.version.cuda is None:
            raise OSError("they need CUDA")
        with contextlib.closing(looped(device, 1 << 20)) as copies:
            weights = torch.arange(8320, dtype=torch.float32, device="cpu").sin()
            for step, change in enumerate([0, 0, 0, 0, 0.001]):
                for dtype in torch.bfloat16, torch.float32:
                    if not _loops_back(copies, (weights + change).to(device, dtype), step):
                        raise OSError("their results are wrong")
                copies.end_round(0, 1 << 20, gpu_bytes=weights.nbytes)
            if not copies.usage().spilled_bytes:
                raise OSError("they have found no change")
    except (OSError, AttributeError, LockstepError) as error:
        return f"the GPU's kernels do not work: {error}"
    return ""


def _listen() -> socket.socket:
    """Listens at the address by which this host reaches rank 0."""
    if job.hosts is not None:
        master = job.hosts.arrival.address, str(job.hosts.arrival.port)
    else:
        master = os.environ["MASTER_ADDR"], os.environ["MASTER_PORT"]
    family, *_, address = socket.getaddrinfo(*master, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, socket.SOCK_DGRAM) as route:
        route.connect(address)  # sends nothing
        return socket.create_server(
            (route.getsockname()[0], 0), family=family, backlog=socket.SOMAXCONN
        )


def _connect(rank: int, peers: set[int], gather: Gather) -> dict[int, socket.socket]:
    """Collective. Returns a connection to each peer, or raises OSError after the gather."""
    with contextlib.ExitStack() as stack:
        token, address = secrets.token_bytes(16), None
        with contextlib.suppress(OSError, KeyError):
            address = (server := stack.enter_context(_listen())).getsockname()[:2]
        addresses, tokens = zip(*gather((address, token)))
        if not all(addresses):
            raise OSError("a rank has no route to MASTER_ADDR")
        # The first host may know itself only by the loopback, so its ranks call the others.
        order = {each: (not is_loopback(addresses[each][0]), each) for each in (rank, *peers)}
        connections = {}
        for peer in (each for each in peers if order[rank] < order[each]):
            connections[peer] = socket.create_connection(addresses[peer], CONNECT_S)
            connections[peer].sendall(GREETING.pack(tokens[peer], rank))
        server.settimeout(CONNECT_S)
        while len(connections) < len(peers):
            caller, _ = server.accept()
            caller.settimeout(CONNECT_S)
            shown, peer = GREETING.unpack(caller.recv(GREETING.size).ljust(GREETING.size))
            if secrets.compare_digest(shown, token):
                connections[peer] = caller
        return connections


def _configure(connections: Mapping[int, socket.socket], timeout_s: int) -> None:
    for each in connections.values():
        each.settimeout(None)
        if each.family != socket.AF_UNIX:
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for option in socket.SO_RCVTIMEO, socket.SO_SNDTIMEO:
            each.setsockopt(socket.SOL_SOCKET, option, TIME_VALUE.pack(timeout_s, 0))


def open_on_gpu(
    context: Context, group: Any, keepers: Keepers, gather: Gather, stream: Any, room: int
) -> Copies | str:
    """Collective. Returns the copies, or on all members why some cannot have them."""
    connections: dict[int, socket.socket] = {}
    failure = why_kernels_fail(stream.device)
    try:
        with kept_alive():
            connections = _connect(group.rank(), {*keepers.own, *keepers.kept}, gather)
        _configure(connections, max(int(group_timeout(group, stream.device).total_seconds()), 1))
    except OSError as error:
        failure = failure or f"the nodes cannot connect over TCP: {error}"
    try:
        if failure := next(filter(None, gather(failure)), ""):
            return failure
        to_keepers, from_sources = (
            [os.dup(connections[e].fileno()) for e in peers]
            for peers in (keepers.own, keepers.kept)
        )
        gpu = OnGpu(_kernels(stream.device), stream.cuda_stream, to_keepers, from_sources)
        return Copies(len(keepers.kept), room, gpu, context.directory.abort)
    finally:
        for each in connections.values():
            each.close()

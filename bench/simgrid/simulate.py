"""Builds plans.cpp against SimGrid, and runs it on simulated networks."""

import dataclasses
import json
import pathlib
import shlex
import subprocess
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
LATENCY_S = 2e-6  # between two nodes on one switch
GAP_S = 0.25e-6  # the sender's overhead per message
# The overhead of a longer message is hidden behind its predecessor on the link. Leaving it out
# lets flows start together, which shortens the simulation.
HIDDEN_GAP_BYTES = 16384
MOST_NODES = 1024
# The sources that compute plans and forecasts. None of them uses MPI.
SOURCES = [
    *sorted(each for each in ROOT.glob("comm/allreduce/*.cpp") if each.stem != "runner"),
    ROOT / "comm/named.cpp",
    *(
        ROOT / f"comm/forecast/{name}.cpp"
        for name in (
            "dragonfly",
            "fat_tree",
            "planned_allreduce",
            "registry",
            "torus",
            "virtual_time",
        )
    ),
]
SMPI_SETTINGS = {
    "smpi/privatization": "no",
    "smpi/simulate-computation": "no",
    "smpi/host-speed": "1Gf",
    "smpi/ois": f"0:{GAP_S}:0;{HIDDEN_GAP_BYTES}:0:0",
    "smpi/os": f"0:{GAP_S}:0;{HIDDEN_GAP_BYTES}:0:0",
    "smpi/reduce": "binomial",
    "smpi/shared-malloc-blocksize": 1 << 24,
    # Flows share links by max-min fairness, without SimGrid's corrections for TCP.
    "network/model": "CM02",
    "network/crosstraffic": 0,
    "network/TCP-gamma": 0,
    "contexts/stack-size": 256,
    "surf/precision": 1e-9,
}


@dataclasses.dataclass(frozen=True)
class Network:
    name: str
    fabric: str  # as for `lockstep forecast --fabric`
    topology: str = ""  # attributes of SimGrid's <cluster>
    bytes_per_s: float = 12.5e9

    def platform(self) -> str:
        """Returns SimGrid's description of the network."""
        return f"""<?xml version="1.0"?>
<!DOCTYPE platform SYSTEM "https://simgrid.org/simgrid.dtd">
<platform version="4.1"><zone id="all" routing="Full">
<cluster id="nodes" prefix="n" suffix="" radical="0-{MOST_NODES - 1}" speed="1Gf"
  bw="{self.bytes_per_s}Bps" lat="{LATENCY_S / 2}s" sharing_policy="SPLITDUPLEX" {self.topology}/>
</zone></platform>"""


FLAT = Network("flat", "full")
FAT_TREE = Network(
    "4:1 fat tree",
    f"fat_tree:leaf=16,oversubscription=4,hop_us={1e6 * LATENCY_S / 2}",
    'topology="FAT_TREE" topo_parameters="2;16,64;1,4;1,1"',
)


@dataclasses.dataclass(frozen=True)
class Result:
    network: str
    nodes: int
    bytes: int
    algorithm: str  # see plans.cpp; "ompi" and "mpich" are those libraries' own choices
    seconds: float
    forecast_s: float
    wrong: int
    messages: int  # that rank 1 sends


def build(core_library: pathlib.Path, directory: pathlib.Path) -> None:
    """Compiles the simulator's program into `directory`."""
    sources = [*SOURCES, pathlib.Path(__file__).with_name("plans.cpp")]
    unit = directory / "all.cpp"
    unit.write_text("".join(f'#include "{each}"\n' for each in sources))
    libraries = subprocess.check_output(
        ["pkg-config", "--cflags", "--libs", "spdlog", "yaml-cpp"], text=True
    )
    options = ["-std=c++23", "-O1", "-w", "-DSMPI_NO_OVERRIDE_MALLOC", f"-I{ROOT}"]
    subprocess.run(
        ["smpicxx", *options, unit, core_library, *shlex.split(libraries), "-o", "plans"],
        cwd=directory,
        check=True,
    )


def simulate(
    directory: pathlib.Path,
    network: Network,
    nodes: int,
    cases: list[tuple[int, str]],
    library: str = "default",
) -> list[Result]:
    """Runs cases of (bytes, algorithm). `library` selects the algorithms of the case "mpi"."""
    settings = {**SMPI_SETTINGS, "smpi/coll-selector": library}
    if library == "default":
        # Lockstep's sends wait for their arrival, which is slower than the eager sends that the MPI
        # libraries get. SimGrid takes quadratic time for many concurrent eager sends.
        settings["smpi/send-is-detached-thresh"] = 0
    with tempfile.TemporaryDirectory(dir=directory) as own:
        pathlib.Path(own, "platform.xml").write_text(network.platform())
        pathlib.Path(own, "hosts").write_text("".join(f"n{node}\n" for node in range(nodes)))
        command = [
            *("smpirun", "-np", str(nodes), "-platform", "platform.xml", "-hostfile", "hosts"),
            *(f"--cfg={key}:{value}" for key, value in settings.items()),
            "--log=root.thres:error",
            str(directory / "plans"),
            *map(str, (network.fabric, network.bytes_per_s, LATENCY_S, GAP_S)),
            *(f"{size}:{algorithm}" for size, algorithm in cases),
        ]
        lines = subprocess.check_output(command, cwd=own, text=True).splitlines()
    if len(lines) != len(cases):
        raise RuntimeError(f"SimGrid printed {len(lines)} results for {len(cases)} cases: {lines}")
    return [
        Result(network.name, nodes, size, library if name == "mpi" else name, **json.loads(line))
        for (size, name), line in zip(cases, lines)
    ]

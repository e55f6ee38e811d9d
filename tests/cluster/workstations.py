"""slow_link.sh --hosts 3 --mbit 0 -- workstations.py LOCKSTEP GROUP|CASE...

Runs mpirun across hosts that have separate disks, a clean environment and unreachable interfaces.
Results are compared with those of the same commands on a shared disk.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

LOCKSTEP = Path(sys.argv[1]).absolute()
HOSTS = "n1", "n2", "n3"
CONFIG = """
model: {name: mlp, mlp: {hidden: [64]}}
data: {files: [set.h5], generate: noise_images,
       generate_with: {train: 96, test: 12, channels: 1, side: 8, classes: 2}}
batch: {global: 12, microbatch: 1}
train: {steps: 8}
rate: {peak: 0.01}
"""
SCRIPT = """
import os, sys, torch, torch.distributed as dist
import helper
dist.init_process_group("gloo")
rank, form = dist.get_rank(), sys.argv[1]
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(64, 32))
optimizer = torch.optim.SGD(model.parameters(), lr=helper.RATE, momentum=0.9)
step, steps = 0, 400 if form == "endless" else 4
if form == "shards":
    import torch.distributed.checkpoint as dcp
if form == "finds" and os.path.exists("ckpt/last.pt"):
    sys.argv.append("ckpt/last.pt")
if len(sys.argv) > 2:
    state = {"model": model.state_dict(), "step": 0}
    if form == "shards":
        dcp.load(state, checkpoint_id=sys.argv[2])
    else:
        state = torch.load(sys.argv[2])
    model.load_state_dict(state["model"])
    step = state["step"]
print(f"begins {step} {sum(each.double().sum().item() for each in model.parameters())}")
for step in range(step + 1, step + steps + 1):
    optimizer.zero_grad()
    model(torch.randn(8, 64)).square().mean().backward()
    optimizer.step()
state = {"model": model.state_dict(), "step": step}
if form == "shards":
    dcp.save(state, checkpoint_id="ckpt/last")
elif rank == 0:
    os.makedirs("ckpt", exist_ok=True)
    torch.save({**state, "optimizer": optimizer.state_dict()}, "ckpt/last.pt")
print(f"ends {step} {sum(each.double().sum().item() for each in model.parameters())}")
dist.destroy_process_group()
"""


def on(host, command):
    subprocess.run(["on", host, command], check=True)


class Project:
    """A directory that has the same path on all hosts. `disks` has each host's contents."""

    def __init__(self, files, shared=False):
        root = Path(tempfile.mkdtemp(dir=ROOT))
        self.path = root / "n1"
        self.disks = {host: self.path if shared else root / host for host in HOSTS}
        for host, disk in self.disks.items():
            disk.mkdir(exist_ok=True)
            for name, text in files.items():
                (disk / name).write_text(text)
            on(host, f"mount --bind {disk} {self.path}")

    def type(self, command, code=0, host="n1"):
        """Returns the output of a command that is typed on the host."""
        line = f"cd {self.path} && PATH={LOCKSTEP.parent}:$PATH timeout -k 5 100 {command} 2>&1"
        done = subprocess.run(["on", host, line], stdout=subprocess.PIPE, text=True)
        assert done.returncode == code, f"{command}: exit code {done.returncode}\n{done.stdout}"
        return done.stdout

    def launch(self, hosts, arguments, code=0):
        return self.type(f"mpirun -H {hosts} -x PATH lockstep {arguments}", code, hosts[:2])

    def summary(self, run="run"):
        return json.loads((self.path / run / "summary.json").read_text())


def resumed_hashes(project, settings, second_hosts):
    project.launch("n1:2,n2:2", f"train r.yaml --run-dir run {settings}")
    first = project.summary()["parameter_hash"]
    config = "r.yaml" if "n3" in second_hosts else ""  # a new host has no record of the run
    longer = f"{settings} --set train.steps=16"
    output = project.launch(second_hosts, f"train {config} --run-dir run --resume {longer}")
    assert "extending the finished run from 8" in output, output
    assert "nothing to do" in project.launch(second_hosts, "train --run-dir run --resume")
    return first, project.summary()["parameter_hash"]


def train_resumes_as_on_a_shared_disk(settings="--set compress.name=int4", hosts="n1:2,n2:2"):
    separate, shared = (Project({"r.yaml": CONFIG}, shared) for shared in (False, True))
    first, second = resumed_hashes(separate, settings, hosts)
    assert first != second
    assert (first, second) == resumed_hashes(shared, settings, hosts)
    assert not list(separate.disks["n2"].glob("run/**/*.h5*")), "a temporary copy is left"
    return separate


def train_reshards_on_other_hosts():
    settings = "--set optimizer.name=adamw --set optimizer.shard=true"
    project = train_resumes_as_on_a_shared_disk(settings, "n1,n2,n3")
    output = project.launch("n2,n1", "train r.yaml --run-dir run --resume", 6)
    assert re.search("on n1.*has step 16", output), output


def train_study_keeps_its_bytes():
    study = (
        "lockstep scale r.yaml -n 2 --repeat 1 --steps 30 --launcher-options '-H n1,n2' --output s"
    )
    rows = []
    for shared in False, True:
        project = Project({"r.yaml": CONFIG}, shared)
        assert "MB sent" in project.type(study)
        header, row = (project.path / "s/scaling.csv").read_text().splitlines()[:2]
        rows.append(dict(zip(header.split(","), row.split(","))))
    assert {key for key in rows[0] if rows[0][key]} == {key for key in rows[1] if rows[1][key]}
    for key in rows[0]:
        assert rows[0][key] == rows[1][key] or not re.search("bytes|nodes", key), key


def script_project():
    return Project({"train.py": SCRIPT, "helper.py": "RATE = 0.1\n"})


def continues(project, hosts, form, before):
    """Checks that all ranks begin where the previous launch has ended."""
    options = "--run-dir run --checkpoints ckpt" + " --on-restart {checkpoint}" * (form != "finds")
    output = project.launch(hosts, f"run {options} train.py {form}")
    begun = set(re.findall("^begins (.*)", output, re.M))
    assert len(begun) == 1, output
    assert not before or begun == set(re.findall("^ends (.*)", before, re.M)), output
    return output


def scripts_get_their_file_and_keep_other_ones():
    project = script_project()
    output = continues(project, "n1,n2", "file", "")
    assert "differs" not in output, output
    other = project.disks["n3"] / "ckpt/last.pt"
    other.parent.mkdir()
    other.write_text("another experiment")
    helper = project.disks["n3"] / "helper.py"
    helper.write_text("RATE = 0.1  # edited\n")
    refusal = project.launch("n1,n2,n3", "run train.py file", 2)
    assert "script differs between n1 and n3, in its module helper" in refusal, refusal
    project.type(
        "mpirun -H n1,n3 -x PATH -x LOCKSTEP_ALLOW_DIFFERENT_CODE=1 lockstep run -m helper"
    )
    helper.write_text("RATE = 0.1\n")
    output = continues(project, "n1,n2,n3", "file", output)
    assert "n3 keeps its own files" in output, output
    assert other.read_text() == "another experiment"
    output = continues(project, "n1,n2", "file", output)  # n2 has an outdated copy
    assert "keeps its own" not in output, output
    output = continues(project, "n2,n1", "file", output)
    assert "the latest checkpoint is ckpt/last.pt on n1" in output, output


def scripts_that_find_their_checkpoint_get_it_too():
    project = script_project()
    output = continues(project, "n1,n2", "finds", "")
    output = continues(project, "n1,n2", "finds", output)
    continues(project, "n1,n2,n3", "finds", output)  # n2 has an outdated copy
    (project.path / "ckpt/last.pt").unlink()
    continues(project, "n1,n2", "finds", output)  # from the copy on n2


def scripts_get_the_shards_of_all_hosts():
    project = script_project()
    output = continues(project, "n1,n2", "shards", "")
    assert (project.path / "ckpt/last/__1_0.distcp").exists()
    output = continues(project, "n1,n2", "shards", output)
    continues(project, "n1,n2,n3", "shards", output)  # n1 and n2 have outdated copies


def scripts_study_keeps_its_bytes():
    options = "-n 2 --repeat 1 --steps 30 --launcher-options '-H n1,n2'"
    output = script_project().type(f"lockstep scale {options} -- train.py endless")
    assert "MB sent" in output, output


def start_errors_name_their_host():
    project = script_project()
    (project.disks["n2"] / "train.py").unlink()
    (project.path / "train.py").write_text("")
    output = project.launch("n1,n2", "run train.py", 2)
    assert re.search(r"error \[rank 1 on n2\]: .*train.py' does not exist", output), output


def start_avoids_unreachable_interfaces():
    for number, host in enumerate(HOSTS):
        for name, kind, address in (
            ("docker0", "bridge", "172.17.0.1/16"),
            ("lab", "bridge", f"192.168.50.{number + 1}/24"),
            ("eth1", "veth peer name stub", f"10.99.0.{number + 1}/24"),
        ):
            on(host, f"ip link add {name} type {kind} && ip addr add {address} dev {name}")
            on(host, f"ip link set {name} up")
        on(host, "ip link set stub master lab up")  # both then have a carrier
    del os.environ["OMPI_MCA_btl_tcp_if_include"], os.environ["OMPI_MCA_oob_tcp_if_include"]
    project = Project({"r.yaml": CONFIG})
    output = project.launch("n1:2,n2,n3", "train r.yaml")
    assert "MPI does not use docker0,eth1,lab on n1" in output, output
    for disk in project.disks.values():
        (disk / ".openmpi").mkdir()
        (disk / ".openmpi/mca-params.conf").write_text("btl_tcp_if_include = eth0\n")
    assert "MPI does not use" not in project.launch("n1,n2 -x HOME=$PWD", "train r.yaml")
    # Through the other interfaces, the hosts cannot connect.
    default = "OMPI_MCA_btl_tcp_if_exclude=lo,eth0 timeout -k 2 4 mpirun -H n1,n2 -x PATH"
    project.type(f"env {default} lockstep train r.yaml --run-dir stuck >log 2>&1; true")
    assert not (project.path / "stuck/summary.json").exists()


if __name__ == "__main__":
    ROOT = tempfile.mkdtemp()
    # Like ssh, this agent passes no variables.
    agent = Path(ROOT, "agent")
    agent.write_text(f'#!/bin/sh\nexec env -i PATH=/usr/bin:/bin {shutil.which("on")} "$@"\n')
    agent.chmod(0o755)
    os.environ["OMPI_MCA_plm_rsh_agent"] = str(agent)
    del os.environ["OMPI_MCA_orte_default_hostfile"]
    cases = [name for name in globals() if name.startswith(tuple(sys.argv[2:]))]
    assert cases
    for name in cases:
        print(name, flush=True)
        globals()[name]()
    shutil.rmtree(ROOT)

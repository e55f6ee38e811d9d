"""The jobs of slurm_plain.py: a site, a request, a place of submission and a launcher, drawn from a
seed or taken from a manual."""

import random
from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Node:
    sockets: int
    cores: int  # per socket
    threads: int
    gpus: int
    gpu_type: str

    @property
    def cpus(self):
        return self.sockets * self.cores * self.threads


NODES = [
    Node(4, 16, 1, 4, "gh200"),
    Node(2, 20, 1, 4, "v100"),
    Node(2, 12, 2, 4, "rtx8000"),
    Node(2, 32, 1, 8, "mi250"),
]


@dataclass(frozen=True)
class Draw:
    name: str
    node: Node
    ours: str  # the options of `lockstep slurm`
    plain: str  # those of sbatch for the same job with one torchrun per node
    ranks: int
    plain_step: str = "srun"  # what starts torchrun; empty if the batch script does
    whole_nodes: bool = False
    default_memory: str = "DefMemPerCPU=500"
    default_cpus: int = 0  # per GPU
    taken_half: str = ""  # of each node's cores, by another job: "first" or "last"
    array: bool = False
    place: str = "login"
    by_sbatch: bool = False  # the user writes the script with -o, and submits it
    launcher: str = "srun"


# Each template takes the command that submits the job. The resource requests of these places differ
# from those of the jobs.
OUTER = "--quiet --partition=interactive"
PLACES = {
    "login": "{}",
    "salloc": (
        f"salloc {OUTER} --ntasks=1 --gpus-per-task=1 --mem-per-gpu=1G --distribution=cyclic {{}}"
    ),
    "srun --pty": (
        f"script -qec 'srun {OUTER} --gpus=1 --cpus-per-task=2 --mem=1G --pty {{}}' /dev/null"
    ),
    "batch job": (
        f"sbatch {OUTER} --wait --output=outer.out --gpus=1 --cpus-per-gpu=2 --mem=1G {{}}"
    ),
    "array task": f"sbatch {OUTER} --wait --output=outer.out --array=3 --gres=gpu:1 --mem=1G {{}}",
}


def gpu_request(choice, node, nodes, gpus):
    """Returns our options and the plain job's, and the total of GPUs."""
    kind = choice.choice(["", "", f"{node.gpu_type}:"])
    total = nodes * gpus
    same = [
        f"--nodes={nodes} --gpus={kind}{total}",
        f"--nodes={nodes} --gpus-per-node={kind}{gpus}",
        f"--nodes={nodes} --gres=gpu:{kind}{gpus}",
    ]
    requests = [(each, f"{each} --ntasks-per-node=1", total) for each in same]
    per_node = f"--nodes={nodes} --ntasks-per-node=1 --gpus-per-task={kind}{gpus}"
    requests.append(
        (f"--nodes={nodes} --ntasks-per-node={gpus} --gpus-per-task={kind}1", per_node, total)
    )
    if nodes == 1 or gpus == node.gpus:  # the GPUs determine the nodes
        requests.append((f"--gpus={kind}{total}", requests[0][1], total))
        requests.append((f"--ntasks={total} --gpus-per-task={kind}1", per_node, total))
    if nodes == 2 and gpus > 1:
        odd = f"--nodes=2 --gpus={kind}{total - 1}"
        requests.append((odd, f"{odd} --ntasks-per-node=1", total - 1))
    return choice.choice(requests)


def drawn(seed):
    choice = random.Random(seed)
    node = NODES[seed % len(NODES)]
    nodes, gpus = (
        choice.choice([1, 2, 2]),
        choice.choice([1, 2, 3, node.gpus, node.gpus, node.gpus]),
    )
    ours, plain, ranks = gpu_request(choice, node, nodes, gpus)
    step = "" if nodes == 1 and choice.random() < 0.5 else "srun"
    most_cpus = node.cpus // 2 // node.gpus  # fits next to the other job
    cpus = choice.randint(2, most_cpus)
    cpu_option = choice.choice(["", "", "--cpus-per-gpu", "--cpus-per-task"])
    if cpu_option and ranks == nodes * gpus:
        ours += f" {cpu_option}={cpus}"
        plain += (
            f" --cpus-per-gpu={cpus}"
            if cpu_option == "--cpus-per-gpu"
            else f" --cpus-per-task={cpus * gpus}"
        )
        step = f"env -u SLURM_CPUS_PER_GPU srun --cpus-per-task={cpus * gpus}"
    exclusive = choice.random() < 0.2
    both = (
        choice.choice(["", "", " --mem=20G", " --mem-per-cpu=1G", " --mem-per-gpu=6G"])
        + " --exclusive" * exclusive
    )
    whole_nodes = choice.random() < 0.3
    return Draw(
        f"seed {seed}",
        node,
        ours + both,
        plain + both,
        ranks,
        step,
        whole_nodes,
        default_memory=choice.choice(["DefMemPerCPU=500", "DefMemPerNode=8000"]),
        # With unequal GPUs, Slurm 24.11 gives every node of the plain job the default CPUs of the
        # fullest one.
        default_cpus=choice.choice([0, 0, most_cpus * (ranks == nodes * gpus)]),
        taken_half="" if whole_nodes or exclusive else choice.choice(["", "first", "last", "last"]),
        array=choice.random() < 0.1,
        place=choice.choice(["login", *PLACES]),
        by_sbatch=choice.random() < 0.25,
        launcher=choice.choice(["srun", "srun", "mpirun"]),
    )


# These draws have the options that size the sample GPU jobs of five computing centres. Each name
# gives the source.
SAMPLES = [
    Draw(
        "CSCS Alps (https://github.com/eth-cscs/cscs-docs/blob/HEAD/docs/running/slurm.md)",
        NODES[0],
        "--nodes=2 --ntasks-per-node=4 --gpus-per-task=1",
        "--nodes=2 --ntasks-per-node=1 --gpus-per-task=4",
        8,
        whole_nodes=True,
    ),
    Draw(
        "CSC Puhti "
        "(https://github.com/CSCfi/csc-user-guide/blob/HEAD/docs/computing/running/example-job-scripts-puhti.md)",
        NODES[1],
        "--ntasks=4 --cpus-per-task=10 --mem-per-cpu=8000 --gres=gpu:v100:4",
        "--ntasks=1 --cpus-per-task=40 --mem-per-cpu=8000 --gres=gpu:v100:4",
        4,
        "",
    ),
    Draw(
        "Mila "
        "(https://github.com/mila-iqia/mila-docs/blob/HEAD/docs/examples/distributed/multi_node/job.sh)",
        NODES[2],
        "--gpus-per-task=rtx8000:1 --cpus-per-task=4 --ntasks-per-node=2 --nodes=2 --mem=16G",
        "--gpus-per-task=rtx8000:2 --cpus-per-task=8 --ntasks-per-node=1 --nodes=2 --mem=16G",
        4,
    ),
    Draw(
        "LUMI-G "
        "(https://github.com/Lumi-supercomputer/lumi-userguide/blob/HEAD/docs/runjobs/scheduled-jobs/lumig-job.md)",
        NODES[3],
        "--nodes=2 --ntasks-per-node=8 --gpus-per-node=8",
        "--nodes=2 --ntasks-per-node=1 --gpus-per-node=8",
        16,
        whole_nodes=True,
    ),
    Draw(
        "Princeton "
        "(https://github.com/PrincetonUniversity/multi_gpu_training/blob/HEAD/02_pytorch_ddp/job.slurm)",
        NODES[0],
        "--nodes=2 --ntasks-per-node=2 --cpus-per-task=8 --mem=32G --gres=gpu:2",
        "--nodes=2 --ntasks-per-node=1 --cpus-per-task=16 --mem=32G --gres=gpu:2",
        4,
    ),
]

# Slurm gives an overlapping step too few of this job's GPUs, because two of them are far from its
# cores.
FAR_GPUS = Draw(
    "far GPUs", NODES[0], "--gpus-per-node=4", "--gpus-per-node=4", 4, taken_half="last"
)
OVERLAPPING = replace(
    FAR_GPUS, name="overlapping", ours=FAR_GPUS.ours + " --setup 'export SLURM_OVERLAP=1'"
)

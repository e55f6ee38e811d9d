"""A user's compressor class, for scripts, model files and DistributedOptimizer."""

import shutil
from pathlib import Path

import pytest
import torch
from conftest import PROGRAM, launch
from harness import BATCH, STEPS, Plain, adamw, assert_weights, hashes
from nets.compressors import Threshold
from scripted import DDP_SCRIPT

FEEDBACK = "compress.own.feedback=true"
SAVE = "torch.save(net.state_dict(), f'weights.{rank}')"


@pytest.fixture(autouse=True)
def mine(tmp_path):
    shutil.copy(Path(__file__).parent / "nets/compressors.py", tmp_path / "mine.py")


def sets(*settings):
    return [word for each in settings for word in ("--set", each)]


class Simulation:
    """Averages the gradients of all ranks as the manual describes it."""

    def __init__(self, feedback):
        self.feedback, self.states = feedback, {}

    def decoded(self, key, gradient):
        if gradient.ndim < 2:
            return gradient
        compressor, residual = self.states.setdefault(
            key, (Threshold(), torch.zeros_like(gradient))
        )
        value = gradient + residual
        sent = compressor.decompress(*compressor.compress(value))
        if self.feedback:
            residual.copy_(value - sent)
        return sent

    def step(self, optimizer, gradients, compresses=True):
        for index, parameter in enumerate(optimizer.param_groups[0]["params"]):
            own = [each[index] for each in gradients]
            if compresses:
                own = [self.decoded((index, rank), each) for rank, each in enumerate(own)]
            parameter.grad = sum(own) / len(own)
        optimizer.step()


def simulate_script(ranks, steps, feedback, exact_steps):
    torch.manual_seed(0)
    net = torch.nn.Sequential(torch.nn.Linear(64, 96), torch.nn.Tanh(), torch.nn.Linear(96, 64))
    optimizer, simulation = torch.optim.SGD(net.parameters(), lr=0.5), Simulation(feedback)
    generators = [torch.Generator().manual_seed(rank) for rank in range(ranks)]
    for step in range(steps):
        inputs = (torch.randn(16, 64, generator=each) for each in generators)
        losses = ((net(x) - x).square().mean() for x in inputs)
        gradients = [torch.autograd.grad(each, list(net.parameters())) for each in losses]
        simulation.step(optimizer, gradients, compresses=step >= exact_steps)
    return net


@pytest.mark.parametrize(("ranks", "feedback"), [(3, True), (2, False)])
def test_script_equals_a_simulation(scripts, ranks, feedback):
    scripts.write(DDP_SCRIPT, "[step() for _ in range(8)]", SAVE)
    settings = sets("compress.name=mine.py:Threshold", f"compress.own.feedback={feedback}")
    assert "mine.py:Threshold sends" in scripts.run(*settings, ranks=ranks)
    assert "unused_settings" not in scripts.read("summary.json")
    first, *others = scripts.saved("weights", ranks)
    assert all(first[name].equal(each[name]) for each in others for name in first)
    assert_weights(first, simulate_script(ranks, 8, feedback, exact_steps=2), 1e-5)
    with pytest.raises(AssertionError):
        assert_weights(first, simulate_script(ranks, 8, not feedback, exact_steps=2), 1e-5)


def test_distributed_optimizer_takes_the_class_and_saves_its_state(scripts):
    own_loop = DDP_SCRIPT.replace('dist.init_process_group("gloo")', "import lockstep, mine")
    own_loop = own_loop.replace("dist.get_rank()", "lockstep.init() or lockstep.rank()")
    scripts.write(
        own_loop.replace("DDP(net)", "net"),
        """
        def wrapped():
            return lockstep.DistributedOptimizer(
                torch.optim.SGD(net.parameters(), lr=0.5), net.named_parameters(),
                compression=mine.Threshold, settings={"compress.own.feedback": True})
        optimizer = wrapped()
        [step() for _ in range(4)]
        state = optimizer.compression_state_dict()
        optimizer = wrapped()
        optimizer.load_compression_state_dict(state)
        [step() for _ in range(4)]
        """,
        SAVE,
    )
    scripts.run(ranks=3)
    assert_weights(scripts.saved("weights", 3)[2], simulate_script(3, 8, True, exact_steps=0), 1e-5)


def test_model_file_equals_a_simulation(project):
    project.train("compress.name=mine.py:Threshold", FEEDBACK, "compress.min_elements=1", ranks=3)
    plain, simulation, size = Plain(project), Simulation(feedback=True), BATCH // 3
    optimizer = adamw(plain.model.parameters())
    for step in range(STEPS):
        batches = (plain.batch("train", step % 7 * BATCH + rank * size, size) for rank in range(3))
        parameters = list(plain.model.parameters())
        simulation.step(
            optimizer, [torch.autograd.grad(plain.loss(each), parameters) for each in batches]
        )
    assert_weights(project.weights(), plain.model, 1e-4)
    assert (project.path / "run/torch-code/mine.py").exists()


@pytest.mark.parametrize(
    ("own", "built_in"),
    [("TopK", ["topk", "compress.topk.density=0.01"]), ("Sign", ["ef_sign"])],
    ids=["TopK", "Sign"],
)
def test_class_reaches_the_loss_of_the_built_in_compressor(project, own, built_in):
    """The built-in top-k needs the density of the class, because its default is ten times that."""
    project.write(
        """
        def pairs(split):
            inputs = torch.randn(960, 60, generator=torch.Generator().manual_seed(len(split)))
            return inputs, inputs[:, :3].argmax(1)
        def model(task):
            return nn.Sequential(nn.Linear(60, 100), nn.Tanh(), nn.Linear(100, 3))
        """
    )
    project.unset("optimizer")
    recipe = "optimizer=sgd optimizer.sgd.momentum=0 rate.peak=0.2 rate_shape=cosine".split()
    recipe += (
        "batch.global=96 train.steps=80 compress.exact_steps=0 compress.min_elements=1".split()
    )

    def loss(seed, name, *settings):
        settings = *recipe, f"run.seed={seed}", f"compress.name={name}", *settings
        project.train(*settings, run=(run := f"{name[-4:]}-{seed}"), ranks=3)
        return project.read(f"{run}/evaluation.json")["eval"]["loss"]

    seeds = range(1 if own == "TopK" else 3)  # an equality needs no sample
    expected = [loss(seed, *built_in) for seed in seeds]
    found = [loss(seed, f"mine.py:{own}", FEEDBACK) for seed in seeds]
    assert max(expected) < 0.5  # it begins at 1.1
    if own == "TopK":
        assert found == pytest.approx(expected, abs=1e-4)
    else:  # ef_sign also compresses the mean, so the class may be better
        assert sum(found) / 3 <= max(expected)


def test_time_on_the_link_counts_as_a_wait(project):
    settings = "compress.name=mine.py:Sign", "compress.min_elements=1", "debug.link=0.2Mbit,50us"
    for rule in (
        ("bulk",),
        ("local_sgd", "sync.period=1"),
        ("delayed", "sync.delayed.warmup_steps=0"),
    ):
        summary = project.train(*settings, f"sync.name={rule[0]}", *rule[1:], run=rule[0], ranks=2)
        link_ms = 1e3 * 8 * summary["wire_bytes_per_step"] / 0.2e6
        assert summary["exposed_comm_ms"] > 0.7 * link_ms and "mine.py:Sign sends" in project.log
    assert "saves no time" in project.log


@pytest.mark.parametrize("rule", ["bulk", "local_sgd", "delayed"])
def test_model_file_resumes_with_the_same_bits(project, rule):
    settings = [
        "compress.name=mine.py:Noisy",
        FEEDBACK,
        "compress.min_elements=1",
        f"sync.name={rule}",
    ]
    settings += {"local_sgd": ["sync.period=2"], "delayed": ["sync.delayed.warmup_steps=2"]}.get(
        rule, []
    )
    whole = project.train(*settings, "checkpoint.every_steps=10", ranks=2)
    assert whole["compressed_share"] != 1
    shutil.rmtree(project.path / "run/checkpoints/step-20")
    (project.path / "run/summary.json").unlink()
    assert hashes(project.resume(ranks=2)) == hashes(whole)


def test_script_keeps_the_state_across_a_stop_and_its_own_random_numbers(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        if os.path.exists("saved"):
            net.load_state_dict(torch.load("saved"))
        [step() for _ in range(6)]
        expected = torch.Generator().manual_seed(rank)
        [torch.randn(16, 64, generator=expected) for _ in range(6)]
        assert torch.rand(1) == torch.rand(1, generator=expected)
        if rank == 0:
            torch.save(net.state_dict(), "saved")
        sys.exit(75)
        """,
    )
    with (scripts.path / "mine.py").open("a") as file:
        file.write("class Counts(Noisy):\n def compress(self, tensor):\n")
        file.write("  print('call', self.calls, flush=True); return super().compress(tensor)\n")
    arguments = sets("compress.name=mine.py:Counts", FEEDBACK)
    assert "call 4" not in scripts.run(*arguments, ranks=2, status=75)
    said = scripts.run(*arguments, ranks=2, status=75)
    assert "continues with its state" in said and "call 7" in said and "call 0" not in said
    (scripts.path / "saved").unlink()
    said = scripts.run(*arguments, ranks=2, status=75)
    assert "is reset" in said and "call 0" in said


COUNTS = """
class Counts:
    calls = 0
    def compress(self, tensor):
        print("call", self.calls, flush=True)
        self.calls += 1
        return tensor.half(), None
    def decompress(self, payload, _):
        return payload.float()
"""
STOPS = """
if os.path.exists("saved"):
    net.load_state_dict(torch.load("saved"))
for _ in range(3):
    for _ in range(3):
        model(torch.randn(16, 64)).square().mean().backward()
    optimizer.step()
dist.barrier()
if rank == 0:
    torch.save(net.state_dict(), "saved")
sys.exit(75)
"""


def test_state_comes_back_with_accumulation_and_in_a_new_run_directory(scripts):
    (scripts.path / "counts.py").write_text(COUNTS)
    scripts.write(DDP_SCRIPT, STOPS)
    command = [PROGRAM, "run", "--python", scripts.python, *sets("compress.name=counts.py:Counts")]

    def run(ranks):
        return launch([*command, "train.py"], scripts.path, ranks=ranks, status=75)

    assert "call 6" in run(2)
    said = run(2)
    assert "continues with its state" in said and "call 7" in said and "call 6" not in said
    (scripts.path / "runs/train-2/.compressor-state-1").write_text("damaged")
    said = run(2)
    assert "is reset" in said and "continues with" not in said and said.count("call 0") == 4


def test_class_gets_the_axes_of_channels_last(scripts):
    (scripts.path / "centre.py").write_text("""
class Centre:
    def compress(self, tensor):
        return tensor[:, :, 1, 1], tensor.shape
    def decompress(self, payload, shape):
        result = payload.new_zeros(shape)
        result[:, :, 1, 1] = payload
        return result
""")
    scripts.write(
        DDP_SCRIPT,
        """
        layer = torch.nn.Conv2d(16, 16, 3).to(memory_format=torch.channels_last)
        model = DDP(layer)
        for _ in range(3):
            layer.zero_grad()
            model(torch.randn(4, 16, 8, 8)).square().mean().backward()
        assert layer.weight.grad[:, :, 1, 1].count_nonzero() == layer.weight.grad.count_nonzero() == 256
        """,
    )
    scripts.run(*sets("compress.name=centre.py:Centre"), ranks=2)


def test_deltas_of_a_rule_are_compressed_and_nan_is_not_hidden(scripts):
    scripts.write(DDP_SCRIPT, "[step() for _ in range(40)]")
    rule = sets("sync.name=local_sgd", "sync.period=2", "compress.name=mine.py:TopK", FEEDBACK)
    scripts.run(*rule, ranks=2)
    assert scripts.read("summary.json")["sync"]["share_of_ddp_bytes"] < 0.1
    scripts.write(
        DDP_SCRIPT,
        """
        [step() for _ in range(4)]
        hook = net[0].weight.register_hook(lambda each: each * (float("nan") if rank else 1))
        model(torch.randn(16, 64)).sum().backward()
        assert net[0].weight.grad.isnan().all()
        hook.remove()
        [step() for _ in range(2)]
        assert net[0].weight.isfinite().all()
        """,
    )
    shutil.rmtree(scripts.path / "run")
    scripts.run(*sets("compress.name=mine.py:Sign", FEEDBACK), ranks=2)


def test_first_call_names_the_fault_of_a_class(scripts):
    """Two encoders in one process stand for the ranks, which saves five launches."""
    scripts.write(
        """
        import lockstep, mine, torch
        from lockstep._base.compressor_classes import register
        from lockstep._base.own_compressor import OwnCompressor
        in_context = "ScaleInContext PlacesInContext SignsInContext"
        for name in f"Flat Half NumberInPayload {in_context} Raises KeepsFunction".split():
            torch.manual_seed(0)
            ranks = [OwnCompressor(register(getattr(mine, name))) for _ in range(2)]
            try:
                messages = [each.encode({"w": torch.randn(8, 4)}, 0) for each in ranks]
                ranks[0].decode(messages, 0, [torch.empty(8, 4)])
            except lockstep.LockstepError as error:
                print(error)
        """
    )
    said = scripts.run()
    for text in (
        "Flat, for 'w': decompress() returned the shape torch.Size([32]), not torch.Size([8, 4])",
        "Half, for 'w': decompress() returned the dtype torch.float16, not torch.float32",
        "NumberInPayload, for 'w': the payload has a float",
        "ScaleInContext, for 'w': the ranks decode the payload of rank 1 differently",
        "PlacesInContext, for 'w': the ranks decode the payload of rank 1 differently",
        "SignsInContext, for 'w': the ranks decode the payload of rank 1 differently",
        "Raises raised AttributeError",
        "KeepsFunction, for 'w': the attributes of its instance cannot be saved",
    ):
        assert text in said


def test_constructor_gets_its_arguments_on_every_route(scripts, project):
    (scripts.path / "given.py").write_text(
        """
class Given:
    def __init__(self, ratio, kernel="", **others):
        print("created with", ratio, repr(kernel), others)
    def compress(self, tensor):
        return tensor, None
    def decompress(self, payload, context):
        return payload
class Memory(Given):
    def compensate(self, tensor, name):
        return tensor
class UsesMemory(Memory):
    def compress(self, tensor, name):
        return self.compensate(tensor, name), None
"""
    )
    given = "ratio=1e-2", "kernel=a:b", "sizes=[1, 2]", "on=true"
    arguments = [f"compress.own.args.{each}" for each in given]
    created = "created with 0.01 'a:b' {'on': True, 'sizes': [1, 2]}"
    scripts.write(DDP_SCRIPT, "[step() for _ in range(6)]")
    assert created in scripts.run(*sets("compress.name=given.py:UsesMemory", *arguments), ranks=2)
    assert "ratio=1e-2, sizes=[1, 2]) sends" in scripts.log
    settings = "compress.name=given.py:Given", "compress.min_elements=1", *arguments
    project.train(*settings, run="other", ranks=2)
    assert created in project.log
    for name, text in ("Given", "compress.own.args.NAME="), ("Memory", "would call compensate()"):
        assert text in scripts.run(f"--set=compress.name=given.py:{name}", "train.py", status=2)


def test_class_with_its_own_collective_gets_no_share_of_the_bytes(scripts):
    (scripts.path / "summed.py").write_text(
        """
import torch.distributed as dist
class Summed:
    def compress(self, tensor):
        dist.all_reduce(tensor)
        return [], tensor / dist.get_world_size()
    def decompress(self, payload, mean):
        return mean
"""
    )
    scripts.write(DDP_SCRIPT, "[step() for _ in range(6)]")
    scripts.run("--set=compress.name=summed.py:Summed", ranks=3)
    assert "its bytes are unknown" in scripts.log and "% of the bytes" not in scripts.log
    assert not scripts.read("summary.json").get("compressed_share")


def test_class_may_reuse_its_buffer_and_send_strided_tensors(scripts):
    scripts.write(DDP_SCRIPT, "[step() for _ in range(4)]", SAVE)
    scripts.run(*sets("compress.name=mine.py:Frugal"), ranks=2)
    first, second = scripts.saved("weights", 2)
    assert all(first[name].equal(second[name]) for name in first)


def test_faults_end_the_job_with_a_clear_error(scripts, project):
    scripts.write(DDP_SCRIPT, "[step() for _ in range(4)]")
    for name, text in (
        ("mine.py:ScaleInContext", "put everything into it that differs"),
        ("mine.py:Missing", "does not define Missing"),
        ("other.py:TopK", "there is no file"),
        ("mine.py", "write FILE.py:Class"),
        ("mine.py:Raises", "return tensor.no_such_method()"),
    ):
        assert text in scripts.run("--set", f"compress.name={name}", "train.py", ranks=2, status=2)
        assert scripts.log.count('  File "') == (1 if name == "mine.py:Raises" else 0)
    settings = "compress.name=mine.py:Flat", "compress.min_elements=1"
    assert "returned the shape" in project.train(*settings, run="other", ranks=2, status=2)


def test_class_of_a_package_gets_names_and_aggregates(scripts):
    (scripts.path / "methods/signs").mkdir(parents=True)
    (scripts.path / "methods/__init__.py").write_text("class Base: average = False")
    (scripts.path / "methods/signs/bits.py").write_text("def signs(tensor): return tensor >= 0")
    (scripts.path / "methods/signs/vote.py").write_text(
        """
from methods import Base
from .bits import signs
class Vote(Base):
    def compress(self, tensor, name):
        return [signs(tensor)], 1 + (name == "2.weight")
    def decompress(self, payload, size):
        return (payload[0] * 2.0 - 1) * size
    def aggregate(self, tensors):
        return torch.stack(tensors).median(0).values
import torch
"""
    )
    compares = """
    for _ in range(2): step()
    x = torch.randn(16, 64)
    own = torch.autograd.grad(net(x).square().sum(), [net[0].weight, net[2].weight])
    optimizer.zero_grad()
    model(x).square().sum().backward()
    for size, (layer, gradient) in enumerate(zip((net[0], net[2]), own), 1):
        dist.all_reduce(votes := (gradient >= 0) * 2.0 - 1)
        assert layer.weight.grad.equal(size * votes.sign())
    """
    scripts.write(DDP_SCRIPT, compares)
    scripts.run("--set=compress.name=methods/signs/vote.py:Vote", ranks=3)


def test_misspelt_aggregate_is_named(capsys, monkeypatch):
    monkeypatch.syspath_prepend(PROGRAM.parent / "share/lockstep/python")
    from lockstep._base.compressor_classes import register

    methods = dict(compress=print, decompress=print, agregate=print)
    register(type("Right", (), {**methods, "aggregate": print}))
    assert capsys.readouterr().err == ""
    register(type("Misspelt", (), methods))
    assert "'agregate' of Misspelt; did you mean 'aggregate'?" in capsys.readouterr().err

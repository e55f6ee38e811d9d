"""What keeps a GPU busy: how batches arrive, what the host waits for, what is compiled, and
PyTorch's flags."""

import re

import pytest
from conftest import DEVICE
from harness import Plain, assert_weights, hashes

on_gpu = pytest.mark.skipif(DEVICE == "cpu", reason="needs a GPU")

# Prints each read of a tensor's value from the start of a forward pass to the last gradient.
READS = """
    WATCHING = [False]
    def spy(name):
        original = getattr(torch.Tensor, name)
        def read(self):
            if WATCHING[0]:
                print("<read>")
            return original(self)
        setattr(torch.Tensor, name, read)
    for name in "item", "tolist", "__bool__", "__float__", "__int__":
        spy(name)
    def watched(net, first):
        passes = []
        def begin(module, _):
            passes.append(module.training)
            WATCHING[0] = module.training and False in passes  # the first evaluation ends the trial passes
        def end(_):
            if WATCHING[0]:
                print("<pass>")
            WATCHING[0] = False
        net.register_forward_pre_hook(begin)
        first.register_hook(end)
        return net
    def model(task):
        net = network(nn.BatchNorm1d(16))
        return watched(net, net[0].weight)
"""
LOSSES = {
    "cross_entropy": ("", ["loss.softmax_cross_entropy.class_weights=[1,2,3]"]),
    "binary": (
        "def dataset(split): return [(x, F.one_hot(y, 3).float()) for x, y in zip(*pairs(split))]",
        ["loss=binary_cross_entropy"],
    ),
    "labels_in_a_dict": (
        """
        class Net(nn.Sequential):
            def forward(self, x, labels): return {"loss": F.cross_entropy(super().forward(x), labels)}
        def model(task):
            net = Net(*network())
            return watched(net, net[0].weight)
        def dataset(split): return [{"x": x, "labels": y} for x, y in zip(*pairs(split))]
        """,
        [],
    ),
    "count_from_collate": (
        """
        def collate(samples): return *torch.utils.data.default_collate(samples), len(samples)
        def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1], reduction="sum"), batch[2]
        """,
        [],
    ),
}


@pytest.mark.parametrize("loss", LOSSES)
def test_no_scalar_is_read_between_forward_and_backward(project, loss):
    code, settings = LOSSES[loss]
    project.write(READS, code)
    project.train("train.steps=5", "batch.microbatch=3", *settings, ranks=2)
    assert (project.log.count("<pass>"), project.log.count("<read>")) == (20, 0)


def test_a_count_that_the_loss_computes_as_a_tensor_is_read_once(project):
    own = (
        "def loss(model, b): return F.cross_entropy(model(b[0]), b[1], reduction='sum'), (b[1] >= "
        "0).sum()"
    )
    project.write(READS, own)
    project.train("train.steps=5")
    assert (project.log.count("<pass>"), project.log.count("<read>")) == (5, 5)


@on_gpu
def test_pytorch_never_synchronises_from_step_to_step(project):
    project.write("""
        PASSES = []
        def model(task): return nn.ModuleList([network(nn.BatchNorm1d(16)), nn.LSTM(6, 6, 2, dropout=0.5)])
        def loss(model, batch):
            PASSES.append(model.training)
            steady = 10 < len(PASSES) - PASSES.index(False) < 30 if False in PASSES else False
            torch.cuda.set_sync_debug_mode("error" if steady else "default")
            print("<steady>" if steady else "")
            return F.cross_entropy(model[0](model[1](batch[0])[0]), batch[1])
    """)
    project.train("train.steps=40", "model.torch.workers=2")
    assert project.log.count("<steady>") == 19


@pytest.mark.parametrize("ranks, name, convolutions", [(1, "resnet18", 20), (2, "resnet50", 53)])
def test_all_of_a_resnet_is_compiled_with_static_shapes(project, ranks, name, convolutions):
    pytest.importorskip("torchvision")
    project.write("""
        import collections, functools, torchvision
        RAN = collections.Counter()
        def backend(graph, inputs):
            calls = [getattr(node.target, "__name__", "") for node in graph.graph.nodes]
            calls += ["symbolic" for each in inputs if isinstance(each, torch.SymInt)]
            def run(*arguments):
                RAN.update(calls)
                return graph(*arguments)
            return run
        torch.compile = functools.partial(torch.compile, backend=backend)
        def report():
            if RAN and RANK == 0:
                print("<ran>", *(RAN[each] for each in ("conv2d", "linear", "cross_entropy", "symbolic")))
            RAN.clear()
        def collate(samples):
            report()
            return torch.utils.data.default_collate(samples)
        def model(task): return torchvision.models.get_model(task.args["name"], num_classes=3)
        def dataset(split): return [(torch.randn(3, 32, 32), i % 3) for i in range(8)]
    """)
    settings = (
        "batch.global=4",
        "batch.microbatch=2",
        "exchange.bucket_mib=25",
        "checkpoint.best=false",
    )
    settings += f"model.torch.args.name={name}", "optimizer=sgd", "rate.peak=1e-5"
    project.train(
        "model.torch.compile=true", "train.steps=3", "eval.every_steps=2", *settings, ranks=ranks
    )
    # Training includes the stem, the head and the loss. Evaluation runs all blocks.
    assert set(re.findall(r"<ran> (.*)", project.log)) == {
        f"{convolutions} 1 1 0",
        f"{convolutions - 1} 0 0 0",
    }


BATCHED = """
    class Rows(torch.utils.data.TensorDataset):
        def __getitem__(self, i):
            print("<single>")
            return super().__getitem__(i)
        def __getitems__(self, indices):
            return [(self.tensors[0][i] + 0.1 * torch.randn(6), self.tensors[1][i]) for i in indices]
    class Doubled(Rows):
        def __getitem__(self, i):
            x, label = super().__getitem__(i)
            return 2 * x, label
"""


def test_getitems_reads_whole_microbatches_and_resumes_exactly(project):
    project.write(
        BATCHED,
        "def dataset(split): return torch.utils.data.Subset(Rows(*pairs(split)), range(80))",
    )
    whole = project.train("rate_shape=constant", run="whole")
    assert "<single>" not in project.log
    project.train("rate_shape=constant", "train.steps=9", "model.torch.workers=2")
    assert hashes(project.resume("train.steps=20")) == hashes(whole)


def test_an_inherited_getitems_does_not_bypass_getitem(project):
    project.write(
        BATCHED,
        "def dataset(split): return Doubled(*pairs(split))",
        "def model(task): return network()",
    )
    project.train()
    assert_weights(project.weights(), Plain(project).train())


def test_buffers_of_workers_are_reused_but_never_while_a_batch_is_alive(project):
    project.write("""
        from lockstep._train.runner import Runner
        KEPT, ADDRESSES, upload = [], [], Runner.upload
        def spy(self, batch):
            images = batch[0]
            assert images.is_contiguous(memory_format=torch.channels_last) and not images.is_contiguous()
            ADDRESSES.append(images.data_ptr())
            if len(ADDRESSES) % 20 == 0:
                KEPT.append((images, images.clone()))
            assert all(torch.equal(*each) for each in KEPT)
            if len(ADDRESSES) == 100:
                print("<buffers>", len(set(ADDRESSES)), self.uploader is None or images.is_pinned())
            return upload(self, batch)
        Runner.upload = spy
        def collate(samples):
            inputs, labels = torch.utils.data.default_collate(samples)
            return inputs.view(-1, 3, 2, 1).contiguous(memory_format=torch.channels_last), labels
        def model(task): return nn.Sequential(nn.Flatten(), network())
    """)
    project.train("train.steps=100", "model.torch.workers=2", "data.shuffle=true")
    buffers, pinned = re.search(r"<buffers> (\d+) (\w+)", project.log).groups()
    assert int(buffers) < 30 and pinned == "True"


FLAGS = """
    def loss(model, batch):
        cudnn = torch.backends.cudnn
        print("<flags>", torch.get_float32_matmul_precision(), cudnn.allow_tf32, cudnn.benchmark)
        return F.cross_entropy(model(batch[0].mean(1)), batch[1])
    def collate(samples):
        inputs, labels = torch.utils.data.default_collate(samples)
        return inputs[:, None].repeat(1, 1 + VARIES * int(torch.randint(20, ())), 1), labels
"""
HIGH = "torch.set_float32_matmul_precision('high'); torch.backends.cudnn.benchmark = False"


@on_gpu
@pytest.mark.parametrize(
    "code, varies, setting, flags",
    [
        ("", False, "run.seed=1", "highest True True"),
        ("", True, "run.seed=1", "highest True False"),
        ("torch.backends.cudnn.benchmark = True", True, "run.seed=1", "highest True True"),
        (HIGH, False, "train.precision=bf16", "high True False"),
        (HIGH, False, "train.precision=f32", "highest False False"),
        ("", False, "train.precision=tf32", "high True True"),
    ],
)
def test_flags_stay_as_set_unless_the_config_names_a_precision(
    project, code, varies, setting, flags
):
    (project.path / "net.yaml").write_text(
        project.config.replace(", tune: false", "").replace(", precision: f32", "")
    )
    project.write(f"VARIES = {varies}", "torch.backends.cudnn.allow_tf32 = True", code, FLAGS)
    project.train(setting)
    assert re.findall(r"<flags> (.*)", project.log)[-1] == flags
    project.resume("train.steps=40")
    assert re.findall(r"<flags> (.*)", project.log)[-1] == flags


@on_gpu
def test_start_up_holds_no_second_copy_of_the_weights_on_the_gpu(project):
    project.write("""
        from lockstep._train.replica import Replica
        initialise = Replica.initialise
        def spy(self, call):
            print("<memory>", torch.cuda.max_memory_allocated() >> 20, torch.cuda.memory_reserved() >> 20)
            initialise(self, call)
        Replica.initialise = spy
        torch.cuda.mem_get_info = lambda device: (0, 0)  # no room for the weights next to the trainer's arrays
        def model(task): return network(*[nn.Linear(1024, 1024) for _ in range(64)], width=1024)
    """)
    project.train("train.steps=2", "rate.peak=1e-5", "checkpoint.best=false")
    peak, held = map(int, re.search(r"<memory> (\d+) (\d+)", project.log).groups())
    assert peak < 256 + 128 and held < 64  # the weights take 256 MiB

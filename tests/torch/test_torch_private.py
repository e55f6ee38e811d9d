"""Each private name of PyTorch in _base/torch_private.py has a test here, and no other module uses
such a name."""

import ast
import datetime
import inspect
import re
import sys
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import torch.nn.functional as F
from conftest import PROGRAM
from torch import nn

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base import torch_private as private  # noqa: E402
from lockstep._base import torch_private_dispatch as private_dispatch  # noqa: E402
from lockstep._base import torch_private_fsdp as private_fsdp  # noqa: E402

pytestmark = pytest.mark.basic
MODULE = Path(private.__file__)
FSDP_MODULE = Path(private_fsdp.__file__)
DISPATCH_MODULE = Path(private_dispatch.__file__)
HOMES = (MODULE, FSDP_MODULE, DISPATCH_MODULE, MODULE.parents[1] / "_run/patches.py")
RECENT = torch.__version__ >= "2.16"  # earlier versions may lack the names of optional features
CUDA_BUILD = torch.version.cuda is not None
# The other private names that modules use without defining them.
NOT_PYTORCH = {
    "Lockstep": "_base _loop _reference _run _train",
    "Python": (
        "_asdict _current_frames _exit _fields _frozen_importlib _getframe _inheriting _inst _obj "
        "_make _replace _args_from_interpreter_flags _run_exitfuncs _run_module_as_main _shutdown"
    ),
    "Lightning": "_trainer",
    "NumPy": "_bit_generator _frombuffer _rand _reconstruct",
    "torchmetrics": (
        "_computed _defaults _enable_compute_groups _groups _groups_checked _reductions "
        "_update_count"
    ),
    "pathlib": "_normal_accessor _NormalAccessor _StringGlobber",
    "pickles": "_load_from_bytes",
    "webdataset": "_shuffle",
}


def private_names(tree):
    """Attributes, imports and strings with one leading underscore. Strings may be arguments of
    getattr()."""
    fragments = {
        part for node in ast.walk(tree) if isinstance(node, ast.JoinedStr) for part in node.values
    }
    for node in set(ast.walk(tree)) - fragments:
        names = []
        if isinstance(node, ast.Attribute):
            names = [node.attr]
        elif isinstance(node, ast.Import) or (isinstance(node, ast.ImportFrom) and not node.level):
            names = re.findall(r"\w+", ast.unparse(node))
        elif isinstance(node, ast.Constant) and re.fullmatch(
            r"(torch\.[\w.]*|_[\w.]+)", str(node.value)
        ):
            names = node.value.split(".")
        yield from (name for name in names if re.match("_[A-Za-z]", name))


def own_names(tree):
    for node in ast.walk(tree):
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            yield node.name
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        elif (
            isinstance(node, ast.Attribute)
            and isinstance(node.ctx, ast.Store)
            and ast.unparse(node.value) == "self"
        ):
            yield node.attr


def unknown_names(source):
    tree = ast.parse(source)
    return (
        set(private_names(tree))
        - set(own_names(tree))
        - set(" ".join(NOT_PYTORCH.values()).split())
    )


def test_no_other_module_uses_private_names():
    package = MODULE.parents[1]
    sources = {
        path.relative_to(package): path.read_text()
        for path in package.rglob("*.py")
        if path not in HOMES
    }
    # Methods are collected from all modules, because another module may inherit them.
    methods = set(re.findall(r"def (_\w+)\(self", "".join(sources.values())))
    found = [
        f"{path}: {name}"
        for path, source in sources.items()
        for name in unknown_names(source) - methods
    ]
    assert sources and not found, "\n".join(
        ["move these to torch_private.py, or list them in NOT_PYTORCH:", *found]
    )


def test_a_gloo_group_needs_no_default_group():
    device = private.gloo_device("", "127.0.0.1")
    group = private.gloo_group(dist.HashStore(), 0, 1, device, datetime.timedelta(seconds=9))
    assert (group.rank(), group.size()) == (0, 1)


def test_default_store_is_that_of_the_default_group():
    store = dist.HashStore()
    dist.init_process_group("gloo", store=store, rank=0, world_size=1)
    try:
        before = store.num_keys()
        assert [private_dispatch.default_store(each).add("key", 1) for each in "aba"] == [1, 1, 2]
        assert store.num_keys() == before + 2
    finally:
        dist.destroy_process_group()


def test_file_in_which_fsdp1_sums_gradients():
    path = Path(torch.__file__).parent / "distributed/fsdp" / private_fsdp.FSDP1_SUMS_FILE
    assert "dist.reduce_scatter" in path.read_text()


@pytest.mark.parametrize(
    "source",
    [
        "torch._C.f()",
        "torch._foreach_copy_(a, b)",
        "from torch._dynamo import config",
        "from torch.optim import _functional",
        "import torch._dynamo",
        "'torch._dynamo' in sys.modules",
        "getattr(model, '_orig_mod')",
        "module._buffers = {}",
    ],
)
def test_the_search_finds_private_names(source):
    assert unknown_names(source)


def test_every_name_of_the_module_is_tested():
    source = MODULE.read_text() + FSDP_MODULE.read_text() + DISPATCH_MODULE.read_text()
    defined = set(re.findall(r"^(?:def |class )?([A-Za-z]\w*)(?:\(|:| =)", source, re.M))
    tests = "".join(e.read_text() for e in Path(__file__).parent.glob("test_torch_private*.py"))
    tested = set(re.findall(r"\bprivate(?:_fsdp|_dispatch)?\.(\w+)", tests))
    assert defined - tested == {"F", "Kernel", "Scope", "Tensors"}  # only for annotations


# Tensors and kernels


def test_operations_on_lists():
    targets = [torch.zeros(2), torch.zeros(1, 1)]
    sources = [torch.ones(2), torch.full((1, 1), 2.0)]
    private.foreach_copy_(targets, sources)
    private.foreach_add_(targets, sources)
    assert private.flatten_dense_tensors(targets).tolist() == [2, 2, 4]
    assert [
        each.tolist() for each in private.unflatten_dense_tensors(torch.arange(3), targets)
    ] == [[0, 1], [[2]]]
    assert list(private.foreach_norm({"a": torch.tensor([3.0, 4.0])})) == [
        5
    ] and not private.foreach_norm({})
    mixed = {"a": torch.ones(2, dtype=torch.bfloat16), "b": torch.ones(2, dtype=torch.float64)}
    assert list(map(float, private.foreach_norm(mixed, True))) == pytest.approx([2**0.5] * 2)
    private.foreach_zero_(targets)
    assert not any(each.any() for each in targets)


def test_version_counts_in_place_operations():
    tensor = torch.zeros(1)
    assert private.version_of(tensor) + 1 == private.version_of(tensor.add_(1))


def test_scopes_without_autograd_and_autocast():
    weight = torch.ones(2, 2, requires_grad=True)
    assert private.without_autograd is not torch.no_grad or not RECENT  # the slower fallback
    with private.without_autograd():
        assert not (weight * 2).requires_grad
    with torch.autocast("cpu", torch.bfloat16), private.without_autocast():
        assert (weight @ weight).dtype == torch.float32


@pytest.mark.parametrize(
    "name", ["dropout", "dropout_", "feature_dropout", "alpha_dropout", "feature_alpha_dropout"]
)
def test_dropout_calls_the_kernels(name, monkeypatch):
    monkeypatch.setitem(vars(private.VF), name, lambda *_: name)
    function = getattr(F, "dropout2d" if name == "feature_dropout" else name.rstrip("_"))
    assert function(torch.ones(1, 1, 1, 1), inplace=name.endswith("_")) == name


def test_cudnn_benchmark(monkeypatch):
    flag = vars(type(torch.backends.cudnn))["benchmark"]
    monkeypatch.setattr(flag, "setter", flag.setter)
    assigned = []
    private.watch_cudnn_benchmark(assigned.append)
    torch.backends.cudnn.benchmark = True
    assert assigned == [True] and not torch.backends.cudnn.benchmark
    for value in True, False:
        private.set_cudnn_benchmark(value)
        assert torch.backends.cudnn.benchmark == value


def test_cublas_workspaces(monkeypatch):
    calls = []
    monkeypatch.setattr(
        torch._C, "_cuda_clearCublasWorkspaces", lambda: calls.append(1), raising=CUDA_BUILD
    )
    private.clear_cublas_workspaces()
    assert calls


def test_dispatch_mode_sees_overloads():
    packets = []

    class Recorder(private.TorchDispatchMode):
        def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
            packets.append(private.overload_packet(operator))
            return operator(*args, **(kwargs or {}))

    matrix = torch.ones(2, 2)
    with Recorder():
        matrix.mm(matrix)
    assert packets == [torch.ops.aten.mm]


# Modules and optimizers


def test_keywords_in_a_global_hook():
    found = []
    with nn.modules.module.register_module_forward_pre_hook(
        lambda *_: found.append(private.keywords_of_hooked_call())
    ):
        nn.Identity()(input=3)
    assert found == [{"input": 3}]


def test_a_loader_and_its_iterators_are_identified():
    first, second = (torch.utils.data.DataLoader(range(4)) for _ in range(2))
    assert isinstance(iter(first), private.LoaderIterator)
    assert private.loader_of(iter(first)) == private.loader_of(first) != private.loader_of(second)
    assert private.loader_of(torch.utils.data.DataLoader(range(4), num_workers=1))[1] == 1


def test_own_entries_of_a_module():
    module = nn.Linear(1, 1, bias=False)
    module.register_buffer("kept", None)
    module.register_buffer("temporary", torch.ones(1), persistent=False)
    module.child = nn.ReLU()
    assert list(private.own_parameters(module)) == ["weight", "bias"]
    assert list(private.own_buffers(module)) == ["kept", "temporary"]
    assert list(private.own_modules(module)) == ["child"]
    assert private.is_persistent(module, "kept") and not private.is_persistent(module, "temporary")


def test_key_of_extra_state():
    class Stateful(nn.Module):
        def get_extra_state(self):
            return 1

    assert list(Stateful().state_dict()) == [private.EXTRA_STATE]


def test_batch_norm():
    assert all(
        issubclass(each, private.BatchNorm)
        for each in (nn.BatchNorm1d, nn.BatchNorm3d, nn.SyncBatchNorm)
    )
    with pytest.raises(ValueError):
        private.check_input_dim(nn.SyncBatchNorm(1), torch.ones(1))


@pytest.mark.parametrize("when", ["pre", "post"])
def test_hooks_around_the_step(when):
    optimizer = torch.optim.SGD([nn.Parameter(torch.ones(1))], 0.1)
    for_all = getattr(sys.modules["torch.optim.optimizer"], f"register_optimizer_step_{when}_hook")
    for register in getattr(optimizer, f"register_step_{when}_hook"), for_all:
        assert not private.has_step_hooks(optimizer)
        with register(lambda *_: None):
            assert private.has_step_hooks(optimizer)


def test_step_hooks():
    class Marked(torch.optim.SGD):
        @private.without_step_hooks
        def step(self):
            pass

    optimizer = Marked([nn.Parameter(torch.ones(1))], lr=1)
    assert not private.has_step_pre_hooks(optimizer)
    optimizer.register_step_pre_hook(lambda *_: pytest.fail("step() has been wrapped"))
    assert private.has_step_pre_hooks(optimizer)
    optimizer.load_state_dict(optimizer.state_dict())
    optimizer.step()


def test_grad_scaler_calls_back_before_it_decides(monkeypatch):
    class Watched(torch.optim.SGD):
        pass

    calls = []
    private.watch_grad_scaler(
        Watched, lambda optimizer, flags: calls.append([each.fill_(1) for each in flags])
    )
    weight = nn.Parameter(torch.ones(1))
    optimizer = Watched([weight], lr=1)
    if hasattr(torch.amp, "GradScaler"):
        scaler = torch.amp.GradScaler("cpu")
        scaler.scale(weight.sum()).backward()
        scaler.unscale_(optimizer)
    else:  # it cannot unscale on the CPU, so this records what unscale_() would
        scaler = torch.cuda.amp.GradScaler(enabled=False)
        weight.sum().backward()
        vars(scaler).update(_enabled=True, _scale=torch.ones(1), _growth_tracker=torch.zeros(1))
        scaler._per_optimizer_states = {
            id(optimizer): {"stage": None, "found_inf_per_device": {"cpu": torch.zeros(1)}}
        }
    scaler.step(optimizer)
    assert set(map(len, calls)) == {1} and weight.item() == 1  # the flag has made it skip the step


def test_scale_of_a_grad_scaler():
    if not hasattr(torch.amp, "GradScaler"):  # it cannot scale on the CPU
        assert "self._scale =" in inspect.getsource(torch.cuda.amp.GradScaler)
        return
    scaler = torch.amp.GradScaler("cpu", init_scale=8)
    assert scaler.scale(torch.ones(())) == private.grad_scale(scaler) == 8
    assert private.is_scaler_enabled(scaler) is scaler.is_enabled()


# torch.distributed


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    yield dist.group.WORLD
    dist.destroy_process_group()


def test_rendezvous_calls_the_store_factory(monkeypatch):
    monkeypatch.setattr(
        sys.modules["torch.distributed.rendezvous"], private.STORE_FACTORY, lambda *given: given[:2]
    )
    store, _, _ = next(dist.rendezvous("tcp://127.0.0.1:1", rank=0, world_size=1))
    assert store == ("127.0.0.1", 1)


def test_conversions_call_one_method(monkeypatch):
    calls = []
    monkeypatch.setattr(nn.Module, private.CONVERT_MODULE, lambda *_: calls.append(1))
    nn.Identity().half(), nn.Identity().cpu(), nn.Identity().to("cpu")
    assert len(calls) == 3


def test_timeout_of_a_group(world):
    group = dist.new_group(timeout=datetime.timedelta(seconds=77))
    assert private.group_timeout(group).total_seconds() == 77


def test_process_group(world):
    assert list(private.group_names()) == [world] and private.group_ranks(world) == [0]
    assert "cpu" in private.group_device_types(world)
    assert private.group_backend(world, torch.device("cpu")).name() == "gloo"
    before = private.collective_count(world)
    dist.all_reduce(torch.ones(1))
    assert private.collective_count(world) == before + 1 or not RECENT


def test_a_group_without_nccl_has_no_nccl_state(world, monkeypatch):
    """gpu/test_gpu_failures.py tests the same functions with NCCL."""
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    assert (private.nccl_trace(), private.nccl_timeouts(), private.nccl_has_failed()) == (
        None,
        set(),
        False,
    )


def test_ddp_broadcasts_its_buffers_through_a_function(world, monkeypatch):
    model, calls = nn.parallel.DistributedDataParallel(nn.BatchNorm1d(1)), []
    monkeypatch.setattr(dist, private.BROADCAST_BUFFERS, lambda *arguments: calls.append(arguments))
    model(torch.ones(2, 1))
    assert len(calls) == 1


def test_ddp_registers_its_hook_through_a_function(world, monkeypatch):
    model, calls = nn.parallel.DistributedDataParallel(nn.Linear(1, 1)), []
    monkeypatch.setattr(
        dist, private.REGISTER_COMM_HOOK, lambda *arguments: calls.append(arguments)
    )
    model.register_comm_hook("state", hook := lambda state, bucket: None)
    assert calls == [(model.reducer, "state", hook)]


def test_ddp(world):
    model = nn.parallel.DistributedDataParallel(nn.Linear(1, 1))
    hooks = private.ddp_comm_hooks(model)
    model.register_comm_hook(None, lambda state, bucket: None)
    assert not private.uses_python_reducer(model)
    if RECENT:
        assert len(hooks) == 1
        with torch._dynamo.config.patch(optimize_ddp="python_reducer"):
            assert private.uses_python_reducer(nn.parallel.DistributedDataParallel(nn.Linear(1, 1)))


if RECENT:

    def test_backend_in_python(world):
        assert callable(private.gloo_creator())
        backend = private.Backend(0, 1)
        backend.collectives = 5
        group = dist.ProcessGroup(dist.HashStore(), 0, 1)
        group._register_backend(torch.device("cpu"), group.BackendType.CUSTOM, backend)
        group._set_default_backend(group.BackendType.CUSTOM)
        assert private.group_backend(group, torch.device("cpu")) is backend
        base = private.Backend.__base__
        assert base._get_sequence_number_for_group(backend) == 5  # through C++
        assert all(
            hasattr(base, name) for name in vars(private.Backend) if re.match("_[a-z]", name)
        )

    def test_coalesced_broadcast(world):
        private.broadcast_coalesced(dist.group.WORLD, tensors := [torch.ones(2), torch.arange(3)])
        assert [each.tolist() for each in tensors] == [[1, 1], [0, 1, 2]]


if torch.__version__ >= "2.9":

    def test_fsdp2(world):
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard

        layer = nn.Linear(2, 2, bias=False)
        assert not private_fsdp.is_fsdp_layer(layer) and private_fsdp.fsdp_ranks(layer) == []
        mesh = init_device_mesh("cpu", (1, 1), mesh_dim_names=("replicate", "shard"))
        assert private_fsdp.is_fsdp_layer(fully_shard(layer, mesh=mesh))
        assert private_fsdp.fsdp_ranks(nn.Sequential(layer)) == [0]
        [group] = private_fsdp.fsdp_parameter_groups(layer)
        [record] = group.records
        assert isinstance(group, private_fsdp.FsdpGroup) and (group.replicas, group.shards) == (
            None,
            None,
        )
        assert "ReduceScatter" in type(group.collective).__name__ and not group.has_own_collectives
        assert private_fsdp.fsdp_parameter(record) is layer.weight
        shard = getattr(layer.weight, private_fsdp.LOCAL_TENSOR)
        assert private_fsdp.local_tensor(layer.weight) is shard and type(shard) is torch.Tensor
        assert private_fsdp.uninitialised_fsdp_root(layer._get_fsdp_state()) is layer
        gradients = []
        private_fsdp.after_fsdp_backward(
            layer, lambda: gradients.append(private_fsdp.fsdp_parameter(record).grad)
        )
        layer(torch.ones(2)).sum().backward()
        assert [each.to_local().tolist() for each in gradients] == [[[1, 1], [1, 1]]]
        assert private_fsdp.uninitialised_fsdp_root(layer._get_fsdp_state()) is None
        assert private_fsdp.fsdp_parameter_name(record) == "weight"
        assert private_fsdp.fsdp_sizes(record) == (4, 4)
        layer.unshard()
        assert private_fsdp.fsdp_parameters(layer) == [private_fsdp.fsdp_parameter(record)]
        layer.set_all_reduce_hook(print)
        assert private_fsdp.fsdp_parameter_groups(layer)[0].has_own_collectives

    def test_fsdp2_with_a_stand_in_for_its_replicas(world):
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard

        class StandIn:
            def size(self):
                return 2

            def allreduce(self, tensors, options):
                assert options.reduceOp == dist.ReduceOp.AVG
                tensors[0].fill_(7)

        mesh = init_device_mesh("cpu", (1, 1), mesh_dim_names=("replicate", "shard"))
        layer = fully_shard(nn.Linear(2, 1, bias=False), mesh=mesh)
        private_fsdp.replace_fsdp_replicas(layer, stand_in := StandIn())
        assert private_fsdp.fsdp_parameter_groups(layer)[0].replicas is stand_in
        layer(torch.ones(2)).sum().backward()
        assert layer.weight.grad.to_local().tolist() == [[7, 7]]

"""The private names of PyTorch's dispatcher, in _base/torch_private_dispatch.py."""

import datetime
import sys
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from conftest import PROGRAM

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base import torch_private as private  # noqa: E402
from lockstep._base import torch_private_dispatch as private_dispatch  # noqa: E402

pytestmark = pytest.mark.basic
aten = torch.ops.aten


@pytest.fixture
def world():
    dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    yield dist.group.WORLD
    dist.destroy_process_group()


def test_operators_have_plain_names_and_written_arguments():
    assert private_dispatch.plain_name(aten._foreach_add_.List) == "add"
    for name in private_dispatch.CAST, private_dispatch.UNSCALE:
        assert private_dispatch.plain_name(getattr(aten, name).default) == name
    assert private_dispatch.written_arguments(aten.copy_.default) == [(0, "self")]
    assert private_dispatch.can_observe() or torch.__version__ < "2.16"


def test_gloo_runs_the_transfers_of_a_batch_one_by_one(world):
    assert hasattr(world, "_start_coalescing") and hasattr(world, "_end_coalescing")
    if torch.__version__ >= "2.7":
        work = mock.Mock()
        assert not private_dispatch.can_batch(world, torch.device("cpu"))
        private_dispatch.run_batch(world, torch.device("cpu"), [lambda: work] * 2)
        assert work.wait.call_count == 2


def test_a_module_is_constructed_after_its_init():
    assert private_dispatch.is_constructed(torch.nn.ReLU())
    assert not private_dispatch.is_constructed(object.__new__(torch.nn.ReLU))


def test_a_stale_view_of_a_parameter_is_not_computed():
    weight = torch.zeros(2, requires_grad=True)
    with torch.no_grad():
        view = weight[:1]
        weight += 1
    assert not private_dispatch.is_computed(view) and private_dispatch.is_computed((2 * weight)[:1])


def test_a_group_names_its_backend(world):
    assert private.backend_of(torch.device("cpu")) == "gloo"


@pytest.mark.skipif(not private_dispatch.HAS_KERNELS, reason="needs kernels that pass a call on")
def test_kernels_precede_a_collective_and_the_wait_for_a_functional_one(world):
    operators, seen = {each.name: each for each in private_dispatch.collective_operators()}, []
    assert {"allreduce_", "barrier", "send", "scatter_"} <= operators.keys()
    assert operators["send"] == private_dispatch.Operator(
        "c10d", "send", ["tensors", "process_group", "dst", "tag"], 1
    )
    functional, name = getattr(torch.ops, private_dispatch.FUNCTIONAL), world.group_name
    chosen = operators["allreduce_"], private_dispatch.functional_wait()
    for each in chosen:
        private_dispatch.precede_operator(
            each, lambda backend, _, name=each.name: (seen.append(name), backend())[1]
        )
    total = functional.wait_tensor(functional.all_reduce(torch.ones(1), "sum", name))
    for each in chosen:
        private_dispatch._library(each.namespace)._destroy()
    private_dispatch._library.cache_clear()
    assert total == 1 and seen == ["allreduce_", "wait_tensor"]
    assert private_dispatch.functional_group(name) is world


def test_only_a_group_from_the_default_store_is_a_subgroup_of_the_world(world):
    c10d, timeout = dist.distributed_c10d, dist.default_pg_timeout
    outside, _ = c10d._new_process_group_helper(
        1, 0, [], "gloo", dist.HashStore(), group_name="outside", timeout=timeout
    )
    c10d._world.pg_group_ranks[outside] = {0: 0}
    assert not private_dispatch.is_subgroup_of_world(outside)
    assert all(map(private_dispatch.is_subgroup_of_world, [world, dist.new_group()]))


def test_a_subclass_is_dropped_and_its_memory_kept():
    class Image(torch.Tensor):
        pass

    image = torch.zeros(2, 3).t().as_subclass(Image)
    plain = private_dispatch.without_subclass(image)
    assert type(plain) is torch.Tensor and plain.stride() == (1, 3)
    assert plain.data_ptr() == image.data_ptr()


def test_the_innermost_dispatch_mode_is_found():
    assert private_dispatch.innermost_mode() is None
    with private.TorchDispatchMode() as mode:
        assert private_dispatch.innermost_mode() is mode


def test_a_profiler_event_has_its_name_and_shapes():
    assert not private_dispatch.is_profiling()
    with torch.profiler.profile(record_shapes=True) as profile:
        assert private_dispatch.is_profiling()
        private_dispatch.begin_profiler_event("gloo:test", [torch.ones(3)])()
    assert [each.input_shapes for each in profile.events() if each.name == "gloo:test"] == [[[3]]]


def test_an_unprofiled_operator_has_no_event():
    with torch.profiler.profile() as profile:
        with private_dispatch.unprofiled():
            torch.ones(1).sin()
        torch.ones(1).cos()
    assert {each.name for each in profile.events()} & {"aten::sin", "aten::cos"} == {"aten::cos"}


def test_timeout_of_a_group(world):
    timeout, cpu = datetime.timedelta(seconds=123), torch.device("cpu")
    group = dist.new_group(timeout=timeout)
    assert private_dispatch.group_timeout(group, cpu) == timeout
    assert private_dispatch.timeout_of(world._get_backend(cpu)) == dist.default_pg_timeout


def test_a_view_has_a_base():
    whole = torch.zeros(2)
    assert private_dispatch.base_of(whole[0]) is whole is private_dispatch.base_of(whole)


def test_a_gradient_hook_runs_in_a_backward_pass():
    weight, seen = torch.zeros((), requires_grad=True), [private_dispatch.is_in_backward()]
    weight.register_hook(lambda _: seen.append(private_dispatch.is_in_backward()))
    weight.backward()
    assert seen == [False, True]


def test_function_modes_are_listed_and_replaced():
    with torch.device("meta"):
        (mode,) = private_dispatch.function_modes()
        private_dispatch.set_function_modes([])
        assert torch.zeros(1).is_cpu and private_dispatch.is_default_device_mode(mode)
        private_dispatch.set_function_modes([mode])
        assert torch.zeros(1).is_meta
    if torch.__version__ >= "2.6":  # the first release with FSDP2
        operator = getattr(torch.ops, private_dispatch.FUNCTIONAL).all_reduce
        assert private_dispatch.functional_name(operator) == "all_reduce"
    assert private_dispatch.functional_name(torch.add) == ""

"""The private names of PyTorch's dispatcher, in _base/torch_private_dispatch.py."""

import datetime
import sys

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


@pytest.mark.skipif(torch.__version__ < "2.4", reason="needs native functional collectives")
def test_a_kernel_precedes_a_functional_collective_until_it_is_removed(world):
    operators, groups = getattr(torch.ops, private_dispatch.FUNCTIONAL), []

    def kernel(backend, tensor, reduction, name):
        groups.append(private_dispatch.functional_group(name))
        return backend()

    library = private_dispatch.precede_functional_collectives({"all_reduce": kernel})
    first = operators.wait_tensor(operators.all_reduce(torch.ones(1), "sum", world.group_name))
    private_dispatch.remove_kernels(library)
    second = operators.wait_tensor(operators.all_reduce(torch.ones(1), "sum", world.group_name))
    assert groups == [world] and first == second == 1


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

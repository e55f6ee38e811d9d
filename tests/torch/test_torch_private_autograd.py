"""The private names of autograd and of the dispatcher in _base/torch_private.py."""

import sys

import pytest
import torch
import torch.nn.functional as F
from conftest import PROGRAM
from torch import nn

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base import torch_private as private  # noqa: E402

pytestmark = pytest.mark.basic


def test_dispatch_modes_are_counted():
    with torch._subclasses.FakeTensorMode():
        assert private.dispatch_modes() == 1
    assert private.dispatch_modes() == 0


def test_names_of_autograd_nodes():
    x = torch.ones(2, 3, requires_grad=True)
    results = {
        "Mean": x.mean(),
        "Sum": x.sum(),
        "Div": x / 2,
        "Stack": torch.stack([x, x]),
        "Sigmoid": x.sigmoid(),
    }
    assert [private.node_name(each.grad_fn) for each in results.values()] == list(results)


def test_saved_fields_of_autograd_nodes():
    x = torch.ones(2, 3, requires_grad=True)
    assert tuple(private.saved_field(x.mean().grad_fn, "self_sym_sizes")) == (2, 3)
    assert private.saved_field((x / torch.tensor(4.0)).grad_fn, "other") == 4
    assert private.saved_field(F.mse_loss(x, x.detach()).grad_fn, "self").shape == (2, 3)
    loss = F.cross_entropy(x, torch.tensor([0, 2]), weight=torch.full((3,), 5.0), ignore_index=2)
    fields = [
        private.saved_field(loss.grad_fn, name)
        for name in ("reduction", "ignore_index", "total_weight")
    ]
    assert fields == [1, 2, 5] and private.saved_field(loss.grad_fn, "weight").shape == (3,)


def test_callbacks_after_backward_run_in_order():
    order, x = [], torch.ones(1, requires_grad=True)
    x.register_hook(
        lambda _: order.append("node") or private.after_backward(lambda: order.append("second"))
    )
    (loss := x.sum()).register_hook(lambda _: private.after_backward(lambda: order.append("first")))
    loss.backward()
    assert order == ["node", "first", "second"]


def test_gradient_hooks_are_found():
    parameter = nn.Parameter(torch.ones(1))
    assert not private.gradient_hooks(parameter)
    parameter.register_post_accumulate_grad_hook(print)
    assert private.gradient_hooks(parameter)


def test_nodes_are_numbered_in_the_order_of_their_creation():
    first = torch.ones(1, requires_grad=True).exp()
    assert private.creation_order(first.grad_fn) < private.creation_order(first.exp().grad_fn)

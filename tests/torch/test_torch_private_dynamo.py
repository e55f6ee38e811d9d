"""The private names of torch.compile; see test_torch_private.py."""

import importlib
import inspect
import sys

import pytest
import torch
from conftest import PROGRAM, launch
from torch import nn

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base import torch_private as private  # noqa: E402

pytestmark = pytest.mark.basic
RECENT = torch.__version__ >= "2.16"  # earlier versions may lack the names of optional features


def test_compiled_wrapper():
    graphs = []
    module = nn.Linear(1, 1)
    module.forward = lambda x: x + 1
    compiled = torch.compile(module, backend=lambda graph, _: graphs.append(graph) or graph)
    compiled(torch.ones(1))
    assert (
        graphs
        and private.is_dynamo_imported()
        and private.compiled_wrapper_class() is type(compiled)
    )
    assert private.original_module(compiled) is module
    assert next(compiled.named_parameters())[0] == private.COMPILED_PREFIX + "weight"


def test_uncompiled_function_is_not_traced():
    importlib.import_module("torch._dynamo").reset()  # PyTorch 2.1 warns about a second backend
    graphs = []
    function = private.uncompiled(lambda x: x + 1)
    assert torch.compile(
        lambda x: function(x), backend=lambda graph, _: graphs.append(graph) or graph
    )(torch.ones(1))
    assert not graphs


def test_never_compiled_function_and_its_callees_start_no_graph():
    compiling = []

    def callee(x):
        compiling.append(private.is_compiling())
        return x + 1

    function = private.never_compiled(lambda x: callee(x * 2))
    assert torch.compile(lambda x: function(x + 1) * 3, backend="eager")(torch.ones(1)) == 15
    assert compiling == [False]
    torch.compile(lambda x: callee(x), backend="eager")(torch.ones(1))
    assert compiling == [False, True]


def test_override_runs_under_the_name_that_pybind11_looks_for():
    def wrapper():
        return inspect.currentframe().f_code.co_name

    wrapper.__name__ = "wait"
    assert private.as_override(wrapper)() == "wait"


def test_layer_of_torch_nn_can_break_the_graph(monkeypatch):
    @private.uncompiled
    def forward(self, x):
        private.break_graph_if_fake(x)
        return torch.from_numpy(x.numpy() + 1)

    monkeypatch.setattr(torch.nn.Softsign, "forward", forward)
    layer = torch.nn.Softsign()
    assert torch.compile(lambda x: layer(x * 2), backend="eager")(torch.ones(1)) == 3


def test_skipped_frame_starts_no_graph_but_its_callee_does():
    importlib.import_module("torch._dynamo").reset()
    graphs = []

    def inner(x):
        return x.cos()

    outer = private.skip_own_frame(lambda x: inner(x.sin()))
    torch.compile(outer, backend=lambda graph, _: graphs.append(graph) or graph)(torch.ones(1))
    assert [("sin" in each.code, "cos" in each.code) for each in graphs] == [(False, True)]


HOOKED_STEPS = """
import torch
from lockstep._base import torch_private as private
from torch.optim.optimizer import register_optimizer_step_post_hook
private.keep_step_hooks_when_compiling()
stepped, weights = [], [torch.ones(1, requires_grad=True)]
register_optimizer_step_post_hook(lambda optimizer, *_: stepped.append(optimizer))
optimizers = [torch.optim.SGD(weights, 0.1), torch.optim.RAdam(weights)]
torch.compile(lambda x: x, backend="eager")
optimizers += [torch.optim.SGD(weights, 0.1), torch.optim.Adam(weights)]
for each in optimizers:
    each.step()
assert stepped == optimizers, stepped
"""


def test_step_hooks_outlast_the_first_compilation(tmp_path):
    launch([sys.executable, "-c", HOOKED_STEPS], tmp_path)


def test_state_of_the_compiler():
    assert torch.compile(lambda x: x + private.is_compiling(), backend="eager")(torch.zeros(1)) == 1
    assert not private.is_compiling() and not private.compiles_backward()
    assert isinstance(torch.compile(nn.Identity(), backend="eager"), private.dynamo_wrapper_class())
    if RECENT:
        with torch._dynamo.compiled_autograd._enable(lambda graph: graph):
            assert private.compiles_backward()


def test_callback_before_compiling():
    dynamo, calls = importlib.import_module("torch._dynamo"), []
    dynamo.reset()
    private.before_compiling(lambda: calls.append("callback"))
    torch.compile(lambda x: x - 1, backend=lambda graph, _: calls.append("backend") or graph)(
        torch.ones(1)
    )
    dynamo.reset()
    assert calls == ["callback", "backend"] or not RECENT


def test_limits_of_recompilation():
    config = importlib.import_module("torch._dynamo.config")
    names = ["recompile_limit", "accumulated_recompile_limit"] if RECENT else ["cache_size_limit"]
    before = [getattr(config, name) for name in names]
    private.allow_recompiles(3)
    after = [getattr(config, name) for name in names]
    private.allow_recompiles(-3)
    assert after == [each + 3 for each in before]


def test_checkpoint_wrapper_has_one_child():
    from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper

    assert list(private.own_modules(checkpoint_wrapper(torch.nn.Tanh()))) == [private.CHECKPOINTED]

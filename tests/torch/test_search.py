"""The search of the user's objects, and the definition of the user's code. No test starts a job."""

import collections
import os
import random
import sys
import textwrap
import time
import types

import numpy as np
import pytest
import torch
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper
from conftest import PROGRAM

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base.search import Search, buffers_in, modules_in, parameters_in  # noqa: E402
from lockstep._base.user_code import is_below, is_users_code  # noqa: E402

HERE = os.path.dirname(__file__)
GENERATORS = (random.Random, np.random.Generator)


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(source):
        module = types.ModuleType("searched")
        module.__file__ = str(tmp_path / "searched.py")
        monkeypatch.setitem(sys.modules, "searched", module)
        exec(compile(textwrap.dedent(source), module.__file__, "exec"), vars(module))
        return module

    return load


def numbers(module):
    found = Search(os.path.dirname(module.__file__)).numbers({"": module})
    return {each.path: each for each in found if "__firstlineno__" not in each.path}


def generators(root):
    return [each.path for each in Search(HERE, libraries=True).find(GENERATORS, {"dataset": root})]


class Part(torch.utils.data.Dataset):
    def __init__(self, samples=(0,)):
        self.samples = samples
        self.rng = random.Random(0)

    def __len__(self):
        return len(self.samples)


@pytest.mark.parametrize(
    "source, path, read",
    [
        ("n = 3", "n", "n"),
        ("import collections; c = collections.defaultdict(int, n=3)", "c.n", "c['n']"),
        ("import collections; c = collections.Counter(n=3)", "c.n", "c['n']"),
        ("class A: n = 3", "A.n", "A.n"),
        ("c = {'a': ([{'n': 3}],)}", "c.a.0.0.n", "c['a'][0][0]['n']"),
        ("c = {object(): 3}", "c.#0", "[*c.values()][0]"),
        ("class A: __slots__ = ('n', 'unset')\na = A(); a.n = 3", "a.n", "a.n"),
        ("def f(): pass\nf.n = 3", "f.n", "f.n"),
        ("f = (lambda n: lambda: n)(3)", "f.n", "f()"),
        ("n = 3\ndef f(): return n", "n", "f()"),
    ],
)
def test_a_number_is_found_once_and_can_be_replaced(load, source, path, read):
    module = load(source)
    found = numbers(module)
    assert list(found) == [path] and found[path].get() == 3
    found[path].set(4)
    assert eval(read, vars(module)) == found[path].get() == 4


def test_numbers_keep_the_names_and_the_order_that_checkpoints_store(load):
    module = load(
        "import types; a = 1; b = {'x': 1, 2: 1.0}; alias = b; c = 1; d = "
        "types.SimpleNamespace(y=1); e = [1]"
    )
    assert list(numbers(module)) == ["a", "b.x", "b.2", "c", "d.y", "e.0"]


def test_data_and_libraries_hold_no_counters(load):
    module = load(
        "import math, queue; q = queue.Queue(); labels = [0] * 1000; shape = (1, 2); flag = True"
    )
    assert not numbers(module)


def test_reading_a_removed_entry_does_not_create_it(load):
    module = load("import collections; c = collections.defaultdict(int, n=3)")
    find = numbers(module)["c.n"]
    module.c.clear()
    assert find.get() is None and not module.c


@pytest.mark.parametrize("parts", [256, 257, 5000])
def test_all_parts_of_a_concatenation_are_searched(parts):
    dataset = torch.utils.data.ConcatDataset([Part() for _ in range(parts)])
    assert generators(dataset) == [f"dataset.datasets.{i}.rng" for i in range(parts)]


@pytest.mark.parametrize("parts, objects", [(5000, 50), (25_000, 0)])
def test_the_first_parts_are_searched_completely_before_a_limit_is_reached(parts, objects):
    def part():
        return types.SimpleNamespace(
            transforms=[*(object() for _ in range(objects)), [[random.Random(0)]]]
        )

    assert f"dataset.0.transforms.{objects}.0.0" in generators([part() for _ in range(parts)])


def test_long_containers_and_deques_do_not_renumber_other_generators():
    dataset = {
        "long": [Part()] * 300,
        "deque": collections.deque([random.Random()]),
        "deep": [[[Part()]]],
    }
    assert generators(dataset) == [
        "dataset.deep.0.0.0.rng",
        "dataset.long.0.rng",
        "dataset.deque.0",
    ]


@pytest.mark.parametrize("sample", [("a.png", 1), types.SimpleNamespace(label=1)])
def test_ten_million_samples_are_not_visited(sample):
    dataset = Part([sample] * 10_000_000)
    start = time.process_time()
    assert generators(dataset) == ["dataset.rng"]
    assert time.process_time() - start < 0.5


def test_no_code_of_the_user_runs():
    class Guarded(dict):
        def fail(self, *_):
            raise SystemExit

        __getattr__ = __iter__ = __len__ = items = values = fail
        value = property(fail)

    assert generators(Guarded(rng=random.Random())) == ["dataset.rng"]


def test_a_directory_does_not_contain_one_whose_name_it_starts(tmp_path):
    assert is_below("/a/net/x.py", "/a/net") and not is_below("/a/net_old/x.py", "/a/net")
    (tmp_path / "net_old/library-1.dist-info").mkdir(parents=True)
    assert not is_users_code(f"{tmp_path}/net_old/library.py", f"{tmp_path}/net")
    assert not is_users_code("/a/site-packages/net_old/x.py", "/a/site-packages/net")
    assert is_users_code("/a/site-packages/net/layers/x.py", "/a/site-packages/net")


def test_the_users_code_is_what_is_not_installed():
    for file in "/a/net/net.py", "/a/shared/layers.py", "/a/net/my-packages/x.py":
        assert is_users_code(file, "/a/net")
    own = sys.modules[Search.__module__].__file__
    for file in (
        random.__file__,
        torch.__file__,
        own,
        "/a/net/.venv/site-packages/x.py",
        "<frozen os>",
        "",
    ):
        assert not is_users_code(file, "/a/net")


def test_members_have_the_names_and_the_order_of_pytorch():
    """The state that a stop stores has these names."""
    shared, norm = torch.nn.Linear(2, 2, bias=False), torch.nn.BatchNorm1d(2)
    net = torch.nn.Sequential(torch.nn.Sequential(norm, shared), shared, torch.nn.Linear(2, 2))
    net[2].weight, net.own = shared.weight, torch.nn.Parameter(torch.ones(1))
    net.register_module("missing", None)
    assert list(parameters_in(net).items()) == list(net.named_parameters())
    assert list(buffers_in(net).items()) == list(net.named_buffers())
    assert list(modules_in(net).values()) == list(net.modules())
    for wrapped in checkpoint_wrapper(net), torch.nn.Sequential(checkpoint_wrapper(net)):
        assert list(parameters_in(wrapped)) == list(dict(wrapped.named_parameters()))
        assert list(buffers_in(wrapped)) == list(dict(wrapped.named_buffers()))

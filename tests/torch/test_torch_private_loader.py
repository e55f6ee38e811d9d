"""The private names of the DataLoader; see test_torch_private.py."""

import os
import sys

import pytest
import torch
from conftest import PROGRAM

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base import torch_private as private  # noqa: E402

pytestmark = pytest.mark.basic
RECENT = torch.__version__ >= "2.16"


def test_loader_iterator():
    loader = torch.utils.data.DataLoader(range(5), 3, num_workers=1, persistent_workers=True)
    iterator = iter(loader)
    epoch = private.batch_epoch(iterator)
    assert iter(loader) is iterator and private.batch_epoch(iterator) not in (epoch, None)
    assert isinstance(iterator, private.LoaderIterator)
    assert getattr(iter(torch.utils.data.DataLoader(range(5), 3)), private.NEXT_INDICES)() == [
        0,
        1,
        2,
    ]
    assert private.batch_epoch(iter(torch.utils.data.DataLoader(range(5), None))) is None


def test_the_sampler_of_an_iterator():
    for batch_size in 3, None:
        loader = torch.utils.data.DataLoader(range(5), batch_size)
        assert private.sampler_of(iter(loader)) is loader.sampler


def test_the_wait_for_a_batch_is_recognised(monkeypatch):
    iterator, awaited = iter(torch.utils.data.DataLoader(range(2), num_workers=1)), []
    get = iterator._data_queue.get

    def spy(**options):
        awaited.append(private.awaited_batch(sys._getframe(1)))
        return get(**options)

    monkeypatch.setattr(iterator._data_queue, "get", spy)
    assert (
        len(list(iterator)) == len(set(awaited) - {None}) == 2
        and private.awaited_batch(sys._getframe()) is None
    )


def test_the_workers_are_found_from_a_call_of_the_iterator(monkeypatch):
    iterator, found = (
        iter(
            torch.utils.data.DataLoader(range(1), num_workers=1, collate_fn=lambda _: os.getpid())
        ),
        [],
    )
    get = iterator._data_queue.get

    def spy(**options):
        found.extend(private.worker_processes(sys._getframe(1)))
        return get(**options)

    monkeypatch.setattr(iterator._data_queue, "get", spy)
    assert {next(iterator)} == {each.pid for each in found} and private.worker_processes(
        sys._getframe()
    ) == []


def test_a_loader_says_whether_it_delivers_in_order():
    assert private.delivers_in_order(iter(torch.utils.data.DataLoader([1])))
    assert not (
        RECENT
        and private.delivers_in_order(
            iter(torch.utils.data.DataLoader([1], num_workers=1, in_order=False))
        )
    )

"""In the tests, an exception of Lockstep's own that would be ignored is an error."""

import sys

import pytest
from conftest import PROGRAM

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base.library import LockstepError  # noqa: E402
from lockstep._base.messages import listing  # noqa: E402
from lockstep._base.swallowed import STRICT, SwallowedBug, swallowed  # noqa: E402

pytestmark = pytest.mark.basic


def own_bug():
    listing(None)  # raises TypeError in a frame of the package


def test_own_exception_passes_every_enclosing_handler():
    with pytest.raises(SwallowedBug, match="TypeError.*messages.py"), swallowed(), swallowed():
        own_bug()


def test_expected_and_foreign_exceptions_are_ignored():
    with swallowed(TypeError):
        own_bug()
    with swallowed():
        raise KeyError("from the user's code")
    with swallowed():
        raise LockstepError("deliberate")


def test_everything_is_ignored_outside_the_tests(monkeypatch):
    monkeypatch.delenv(STRICT)
    with swallowed():
        own_bug()


def test_the_ranks_of_a_test_are_strict(lockstep, tmp_path, warm_python):
    (tmp_path / "script.py").write_text(
        "from lockstep._base.messages import listing\n"
        "from lockstep._base.swallowed import swallowed\n"
        "with swallowed():\n"
        "    listing(None)\n"
    )
    assert "would have been ignored" in lockstep(
        "run", "--python", warm_python, "script.py", ranks=2, status=2
    )

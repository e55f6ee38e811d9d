"""Missing values and blank cells in tables, through `lockstep data import table`."""

import h5py
import pytest


@pytest.fixture
def table(lockstep, tmp_path):
    def run(lines, *options, status=0):
        (tmp_path / "t.txt").write_text("\n".join(lines) + "\n")
        (tmp_path / "t.h5").unlink(missing_ok=True)
        command = "data import table --input t.txt --target y --output t.h5 --test-fraction 0"
        said = lockstep(*command.split(), *options, status=status)
        if status != 0:
            return said, None
        with h5py.File(tmp_path / "t.h5") as file:
            return said, file["train/input"][:].tolist()

    return run


def test_code_of_one_column_is_a_blank_there_and_nowhere_else(table):
    def rows(mark):
        return ["a,b,y", *(f"{i % 3},{i if i % 5 else mark},{i % 2}" for i in range(30))]

    said, inputs = table(rows(0), "--missing", "[b=0, a=7]")
    assert inputs == table(rows(""))[1] != table(rows(0))[1]
    assert "--missing a=7 has no effect" in said and "b=0" not in said


def test_numbers_among_many_marks_do_not_become_categories(table):
    rows = ["a,y", *(f"{'M' if i % 3 else i / 7},{i % 2}" for i in range(60))]
    assert "--missing 'a=M'" in table(rows, status=3)[0]
    assert len(table(rows, "--missing", "a=M")[1][0]) == 2


def test_aligned_text_may_have_comments_but_no_blank_cells(table):
    rows = ["a b y", "1.5 2.5 0", "2.5 7.5 1", "4.5 3.5 0"]
    assert table(["% Means of thirty years", *rows])[1] == table(rows)[1]
    assert "a blank cell cannot be located" in table([*rows, "1.5     1"], status=3)[0]

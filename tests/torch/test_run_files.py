"""Python and C++ agree on the names of a run directory's files and on the exit codes."""

import re
import sys

from conftest import PROGRAM, ROOT

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base import library, run_files  # noqa: E402


def test_the_shared_file_names_are_those_of_the_header():
    header = (ROOT / "job/files/run_file_names.h").read_text()
    names = {
        re.sub("(?<=.)([A-Z])", r"_\1", constant).upper(): name
        for constant, name in re.findall(r' k(\w+) = "(.*?)"', header)
    }
    shared = names.keys() & vars(run_files).keys()
    assert {"METRICS_FILE", "SAVES_FILE", "REPEATED_FILE", "SUBMITTED_CODE_FILE"} <= shared
    assert {each: getattr(run_files, each) for each in shared} == {
        each: names[each] for each in shared
    }


def test_the_exit_codes_are_those_of_the_header():
    header = (ROOT / "include/lockstep/status.h").read_text()
    codes = re.findall(r"LOCKSTEP_(?:ERROR_)?([A-Z]+?)(?:_ERROR)? = (\d+)", header)
    shared = {name: int(code) for name, code in codes if hasattr(library, name)}
    assert len(shared) >= 7 and shared == {name: getattr(library, name) for name in shared}

"""`python -m lockstep ...` is the `lockstep` command of this installation, for launchers that start
only Python, as in `torchrun -m lockstep run train.py`."""

import os
import sys

from ._base.library import find_library


def main() -> None:
    library = find_library()
    places = [] if library is None else list(library.parents)[1:3]
    programs = [place / name for place in places for name in ("bin/lockstep", "lockstep")]
    program = next((each for each in programs if each.is_file()), None)
    if program is None:
        sys.exit("lockstep: this Python package lacks the `lockstep` command; install it with pip")
    arguments = sys.argv[1:]
    if arguments[:1] == ["run"]:
        arguments.insert(1, f"--python={sys.executable}")
    os.execv(program, [str(program), *arguments])


if __name__ == "__main__":
    main()

"""The script that freezes a project for `lockstep slurm`: _freeze.py REQUEST_FILE."""

import os
import sys

if __name__ == "__main__":
    package = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [
        os.path.dirname(package),
        *(entry for entry in sys.path if entry != os.path.realpath(package)),
    ]
    from lockstep._run.frozen.freezing import serve

    serve(sys.argv[1])

"""The script that freezes a project for `lockstep slurm`: _freeze.py REQUEST_FILE."""

import os
import sys

if __name__ == "__main__":
    package = os.path.dirname(os.path.abspath(__file__))
    # Python has put the package's own directory on sys.path, where its modules could hide others.
    others = [entry for entry in sys.path if entry != os.path.realpath(package)]
    sys.path[:] = [os.path.dirname(package), *others]
    from lockstep._run.frozen.freezing import serve

    serve(sys.argv[1])

"""Hosts with their own files. Each rank works in the directory of its host, so relative paths name
different files."""

import json
import shutil

from conftest import PROGRAM, launch


class HostDirectories:
    """The hosts `0`, `1` and `2`, and the directory `all` for all their files."""

    def __init__(self, root):
        self.root = root
        for name in "0", "1", "2", "all":
            (root / name).mkdir()

    def write(self, name, text):
        for place in "0", "1", "2", "all":
            (self.root / place / name).write_text(text)

    def run(self, places, *arguments, status=0, env=None):
        """Starts one rank in each of the directories `places`."""
        enter = 'set -- $0 -- "$@"; shift ${OMPI_COMM_WORLD_RANK:-${PMI_RANK:-0}}; cd $1; '
        enter += 'while [ "$1" != -- ]; do shift; done; shift; exec "$@"'
        command = ["sh", "-c", enter, places, PROGRAM, *arguments]
        env = {"XDG_CACHE_HOME": str(self.root / "cache"), **(env or {})}
        return launch(command, self.root, len(places.split()), status, env)

    def train(self, places, run, *settings, status=0, more=(), recipe="c.yaml"):
        sets = [word for each in settings for word in ("--set", each)]
        return self.run(places, "train", recipe, "--run-dir", run, *sets, *more, status=status)

    def read(self, path):
        return json.loads((self.root / path).read_text())

    def share(self, run):
        """Copies the checkpoints of a run from the first host to the others."""
        for place in "1", "2":
            source, copy = (self.root / each / run / "checkpoints" for each in ("0", place))
            shutil.copytree(source, copy, symlinks=True, dirs_exist_ok=True)

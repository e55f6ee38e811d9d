"""The choice of the interpreter, and the processes that a check leaves. tests/manual has the usual
installations."""

import ast
import os
import subprocess
import sys
from pathlib import Path

from conftest import PROGRAM, launch

LEAVES_A_DAEMON = """
import os, subprocess
from lockstep._run.check.descendants import adopt_orphans, children, kill_descendants
earlier = subprocess.Popen(["sleep", "3600"])
spared = children()
adopt_orphans()
daemon = subprocess.check_output("setsid sh -c 'sleep 3600 >&- & echo $!; exec >&-; wait' &", shell=True, text=True)
assert os.path.exists(f"/proc/{int(daemon)}")
kill_descendants(spared)
alive = os.path.exists(f"/proc/{int(daemon)}"), earlier.poll() is None
earlier.kill()
assert alive == (False, True), alive
"""


def test_launch_script_has_syntax_that_an_old_python_can_parse():
    """Otherwise an old Python would print a SyntaxError instead of looking for a newer Python."""
    for name in "_launch.py", "_base/run_files.py":
        source = (Path(__file__).parents[2] / "python/lockstep" / name).read_text()
        ast.parse(source, feature_version=(3, 6))
        assert "with (" not in source  # newer parsers accept this for any feature_version


def test_active_environment_is_used_if_the_python_on_path_lacks_pytorch(tmp_path):
    """This happens under `/usr/bin/mpirun`, which puts /usr/bin first on PATH."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "bare"], check=True)
    (tmp_path / "train.py").write_text("import sys; print('prefix', sys.prefix)")
    env = {
        "PATH": f"{tmp_path}/bare/bin:{os.environ['PATH']}",
        "VIRTUAL_ENV": sys.prefix,
        "CONDA_PREFIX": "",
    }
    assert f"prefix {sys.prefix}\n" in launch([PROGRAM, "run", "train.py"], tmp_path, env=env)
    chosen = launch(
        [PROGRAM, "run", "--python", "bare/bin/python3", "train.py"], tmp_path, status=2, env=env
    )
    assert "bare/bin/python3' cannot import PyTorch" in chosen


def test_check_ends_the_daemons_of_a_script_but_not_its_own_earlier_children(tmp_path):
    launch([sys.executable, "-c", LEAVES_A_DAEMON], tmp_path)

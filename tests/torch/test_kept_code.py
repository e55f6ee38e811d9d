"""The run directory and a batch script keep the model's file and its local modules."""

import json
import os
import shutil
import textwrap

import pytest
from conftest import launch
from harness import Plain, Project, hashes

# Each module has a factor of the loss, and is reached in another way.
MODULES = {
    "blocks.py": "import blocks",
    "parts/inner/deep.py": "import parts",
    "space/below/member.py": "from space.below import member",
    "late.py": "in loss()",
    "plugins/chosen.py": "by a computed name",
    "../library/extra.py": "through sys.path",
    "../editable/source/tool/__init__.py": "through an import hook, like `pip install -e`",
    "settings/by_path.py": "by its path",
}
NET = """
    import importlib.util, sys
    from pathlib import Path

    HERE = Path(__file__).parent
    sys.path += [str(HERE / ".." / "library"), str(HERE / ".venv/lib/site-packages")]

    class Editable:
        def find_spec(self, name, path, target=None):
            file = HERE.parent / "editable/source/tool/__init__.py"
            return importlib.util.spec_from_file_location(name, file) if name == "tool" and file.exists() else None

    sys.meta_path.append(Editable())
    import blocks, parts, installed, extra, tool
    from space.below import member

    spec = importlib.util.spec_from_file_location("by_path", HERE / "settings" / "by_path.py")
    by_path = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(by_path)
    assert Path(blocks.__file__).with_name("table.txt").read_text() == "data"

    def loss(model, batch):
        import late
        chosen = importlib.import_module("plugins." + "chosen")
        factor = sum(each.FACTOR for each in (blocks, parts, member, late, chosen, extra, tool, by_path)) / 8
        return factor * F.cross_entropy(model(batch[0]), batch[1])
"""


def write(project, name, text):
    (project.path / name).parent.mkdir(parents=True, exist_ok=True)
    (project.path / name).write_text(textwrap.dedent(text))


def kept(project, run="run"):
    return sorted(
        os.path.relpath(path, project.path) for path in project.read(f"{run}/torch.json")["modules"]
    )


@pytest.fixture
def project(tmp_path, warm_python):
    (tmp_path / "project").mkdir()
    return Project(tmp_path / "project", warm_python)


@pytest.fixture
def spread(project):
    """Writes a project of several modules whose loss equals the plain loss as long as every factor
    is 1. Returns the plain loop's test loss."""
    plain = Plain(project)
    plain.train()
    project.write(NET)
    set_factors(project, 1)
    write(project, "parts/__init__.py", "from .inner import FACTOR")
    write(project, "parts/inner/__init__.py", "from ..inner.deep import (  # (one)\n    FACTOR,\n)")
    write(project, ".venv/lib/site-packages/installed.py", "")
    write(project, "unrelated.py", "")
    write(project, "table.txt", "data")
    return plain.test_loss()


def set_factors(project, factor):
    for name in MODULES:
        write(project, name, f"FACTOR = {factor}\n")


def remove_code(project):
    for name in "parts", "space", "plugins", "settings", "../library", "../editable":
        shutil.rmtree(project.path / name)
    for name in "net.py", "blocks.py", "late.py":
        (project.path / name).unlink()


@pytest.mark.basic
def test_evaluation_uses_the_trained_modules_and_resume_the_current_ones(project, spread):
    assert project.train(ranks=3)["eval"]["loss"] == pytest.approx(spread, rel=1e-4)
    assert kept(project) == sorted([*MODULES, "parts/__init__.py", "parts/inner/__init__.py"])
    write(project, "unrelated.py", "changed = True")
    assert project.evaluate()["loss"] == pytest.approx(spread, rel=1e-4)
    assert "changed" not in project.log and "copy" not in project.log

    def assert_each_is_reported(log, state):
        assert all(
            f"{os.path.normpath(project.path / name)}' {state}" in log for name in MODULES
        ), log

    set_factors(project, 3)
    assert project.evaluate()["loss"] == pytest.approx(spread, rel=1e-4)
    assert_each_is_reported(project.log, "has changed")
    assert_each_is_reported(project("export", "run", "out.pt"), "has changed")
    assert_each_is_reported(project("predict", "run", "test", "-o", "out.jsonl"), "has changed")
    assert project.evaluate("model.torch.file=net.py")["loss"] == pytest.approx(
        3 * spread, rel=1e-4
    )

    resumed = project.resume("train.steps=21")["eval"]["loss"]
    assert resumed > 2 * spread
    assert_each_is_reported(project.log, "has changed")
    assert (project.path / "run/torch-code/blocks.py.1").read_text() == "FACTOR = 1\n"
    remove_code(project)
    assert project.evaluate()["loss"] == pytest.approx(resumed)
    assert_each_is_reported(project.log, "is missing")
    assert project.resume("train.steps=22")["steps"] == 22


def test_a_moved_project_and_a_run_without_modules(project):
    write(project, "blocks.py", "FACTOR = 1\n")
    project.write(
        "import blocks\ndef loss(model, b): return blocks.FACTOR * F.cross_entropy(model(b[0]), "
        "b[1])"
    )
    loss = project.train()["eval"]["loss"]
    project.path = project.path.rename(project.path.with_name("moved"))
    write(project, "blocks.py", "FACTOR = 2\n")
    assert (
        project.evaluate()["loss"] == pytest.approx(loss)
        and "moved/blocks.py' has changed" in project.log
    )

    # Earlier releases kept only the model's file.
    record = project.read("run/torch.json")
    del record["home"], record["modules"], record["submitted"]
    write(project, "run/torch.json", json.dumps(record))
    shutil.rmtree(project.path / "run/torch-code")
    assert project.evaluate()["loss"] == pytest.approx(2 * loss) and "blocks" not in project.log
    project.resume("train.steps=21")
    assert kept(project) == ["blocks.py"]


def test_modules_of_workers_and_of_later_steps(project):
    write(project, "augment.py", "SHIFT = 0\n")
    write(project, "hidden.py", "")
    project.write("""
        import pydoc
        class Data(torch.utils.data.TensorDataset):
            def __getitem__(self, i):
                x, y = super().__getitem__(i)
                if os.getpid() != PROCESS:
                    import augment
                    x = x + augment.SHIFT
                return x, y
        PROCESS, calls = os.getpid(), iter(range(10**6))
        def dataset(split): return Data(*pairs(split))
        def loss(model, batch):
            if next(calls) == 19:
                pydoc.locate("hidden")  # as Hydra imports a class that a config names
                open("augment.py", "w").write("SHIFT = 9")
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    loss = project.train("model.torch.workers=1")["eval"]["loss"]
    assert kept(project) == ["augment.py", "hidden.py"]
    assert (
        project.evaluate()["loss"] == pytest.approx(loss)
        and "augment.py' has changed" in project.log
    )
    assert project.evaluate("model.torch.file=net.py")["loss"] > 2 * loss


def test_a_traceback_shows_the_lines_that_ran(project):
    write(
        project,
        "blocks.py",
        "import os\ndef check():\n    assert 'FAIL' not in os.environ  # as trained\n",
    )
    project.write("import blocks\ndef model(task): return blocks.check() or network()")
    project.train("train.steps=1")
    write(
        project,
        "blocks.py",
        "def check():\n    open(__file__, 'w').write('\\n' * 9)\n    1 / 0  # as started\n",
    )
    log = project("eval", "run", env={"FAIL": "1"}, status=2)
    assert "run/torch-code/blocks.py" in log and "# as trained" in log
    assert "# as started" in project.train(run="other", status=2)


def test_a_module_beyond_the_size_limit_is_reported(project):
    write(project, "small.py", "")
    write(project, "large.py", "#" * (9 << 20))
    project.write("import large, small")
    project.train("train.steps=1")
    assert "at most 8 MiB" in project.log and os.listdir(project.path / "run/torch-code") == [
        "small.py"
    ]
    write(project, "large.py", "")
    project.evaluate()
    assert "large.py' has changed" in project.log and "the new version" in project.log


def test_the_digest_covers_local_modules(project):
    write(project, "early.py", "")
    project.write("""
        import early
        def model(task):
            from lockstep._train.recipe.script import _opened
            print("digest", _opened[-1].digest, [each.__name__ for each in _opened[-1].local_modules()])
            return network()
        def unused():
            import late
    """)

    def digest(name, text):
        write(project, name, text)
        return project("train", "net.yaml", "--dry-run").split("digest ")[1].splitlines()[0]

    first = digest("late.py", "")
    assert first.endswith("['net', 'early']")
    assert digest("unrelated.py", "") == first != digest("late.py", "x = 1")


class Queue:
    """Stand-ins for Slurm's commands. sbatch keeps the script, and start() runs it."""

    def __init__(self, project):
        self.project, self.script, commands = (
            project,
            project.path.parent / "job.sh",
            project.path.parent / "bin",
        )
        for name, text in dict(
            sbatch=f'cp "${{@: -1}}" "{self.script}"; echo 7',
            srun=(
                "[ $1 != --mpi=list ] || exec echo pmix; while [[ $1 == -* || $1 == 1 ]]; do "
                'shift; done; exec "$@"'
            ),
            scontrol='[ "$2" = hostnames ] && echo n1',
            sleep="exec /bin/sleep 0.1",
        ).items():
            write(project, commands / name, f"#!/bin/bash\n{text}\n")
            (commands / name).chmod(0o700)
        self.env = {
            "PATH": f"{commands}:{os.environ['PATH']}",
            "XDG_STATE_HOME": str(project.path.parent),
        }

    def submit(self, *arguments, command="slurm"):
        return self.project(command, *arguments, "--launcher", "srun", "--submit", env=self.env)

    def start(self, **variables):
        job = dict(
            SLURM_JOB_ID="7",
            SLURM_ARRAY_JOB_ID="7",
            SLURM_JOB_NUM_NODES="1",
            SLURM_NTASKS_PER_NODE="1",
        )
        return launch(
            ["bash", self.script], self.project.path, env={**self.env, **job, **variables}
        )


def test_a_job_trains_what_was_submitted(project, spread):
    queue = Queue(project)
    queue.submit("net.yaml", "--run-dir", "run")
    set_factors(project, 3)
    assert "late.py' has changed since the job was submitted" in queue.start()
    first = project.read("run/summary.json")
    assert first["eval"]["loss"] == pytest.approx(spread, rel=1e-4)

    remove_code(project)
    for name in "summary.json", "checkpoints":  # it was requeued before its first checkpoint
        (project.path / "run" / name).rename(project.path / name)
    assert "net.py' was removed since the job was submitted" in queue.start(SLURM_RESTART_COUNT="1")
    assert hashes(project.read("run/summary.json")) == hashes(first)

    # A new submission takes the edited files, and the run's copies of the files that are still
    # missing.
    set_factors(project, 3)
    queue.submit("--run-dir", "run", "--set", "train.steps=21")
    set_factors(project, 1)
    assert "blocks.py' has changed since the run was trained" in queue.start()
    assert project.read("run/summary.json")["eval"]["loss"] > 2 * spread


def test_each_member_of_an_array_has_its_own_modules(project):
    plain = Plain(project)
    plain.train(steps=1)
    project.write("""
        import blocks
        def loss(model, b): return (1 if model.training else blocks.FACTOR) * F.cross_entropy(model(b[0]), b[1])
    """)
    for name, factor in ("a", 2), ("b", 5):
        write(project, f"{name}/net.py", (project.path / "net.py").read_text())
        write(project, f"{name}/blocks.py", f"FACTOR = {factor}")
    queue = Queue(project)
    queue.submit(
        "net.yaml",
        "--run-dir",
        "sweep",
        "-s",
        "train.steps=1",
        "--array",
        "model.torch.file=a/net.py,b/net.py",
    )
    for task, name in enumerate("ab"):
        shutil.rmtree(project.path / name)
        queue.start(SLURM_ARRAY_TASK_ID=str(task))
    losses = [
        project.read(str(file))["eval"]["loss"]
        for file in sorted(project.path.glob("sweep/*/summary.json"))
    ]
    assert losses == pytest.approx([2 * plain.test_loss(), 5 * plain.test_loss()], rel=1e-4)


def test_a_file_that_only_a_compute_node_can_import_is_kept(project):
    write(project, "../library/blocks.py", "")
    project.write("""
        assert "SLURM_JOB_ID" in os.environ
        import sys
        sys.path.append(os.path.join(os.path.dirname(__file__), "..", "library"))
        import blocks
    """)
    queue = Queue(project)
    assert "AssertionError" in queue.submit("net.yaml", "--run-dir", "run", "--force")
    write(project, "../library/blocks.py", "1 / 0")
    queue.start()
    assert project.read("run/summary.json")["status"] == "done"


def test_the_jobs_of_a_scaling_study_use_the_submitted_code(project):
    queue = Queue(project)
    queue.submit(
        "net.yaml",
        "--nodes",
        "1",
        "--repeat",
        "1",
        "--steps",
        "30",
        "--output",
        "study",
        command="scale",
    )
    project.write("1 / 0")
    queue.start()
    assert (project.path / "study/report.html").exists()

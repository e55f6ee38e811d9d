"""A script's job runs the code that was submitted, and a sweep gives each task its own
arguments."""

import json
import os
import re
import subprocess
import sys
import textwrap

import pytest
from conftest import PROGRAM, launch
from test_run_job import Job

SCRIPT = """
import json, os, pathlib, sys, torch
import helper
weight = torch.nn.Parameter(torch.zeros(1))
optimizer = torch.optim.SGD([weight], lr=0.1)
for _ in range(3):
    (weight - 1).square().sum().backward()
    optimizer.step()
"""


class Submitted(Job):
    """Simulates a job whose `sbatch` keeps the batch script, so that start() can run it later."""

    def __init__(self, scripts):
        super().__init__(scripts)
        self.write(
            {
                "bin/sbatch": '#!/bin/bash\ncat "${@: -1}" >job.sh; echo 7',
                "helper.py": "VALUE = 'old'",
            }
        )
        (self.path / "bin/sbatch").chmod(0o700)

    def write(self, files):
        for name, text in files.items():
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            (self.path / name).write_text(textwrap.dedent(text))

    def submit(self, *arguments, status=0):
        self.starts = 0
        command = [PROGRAM, "slurm", "--launcher", "srun", "--submit", *arguments]
        return launch(command, self.path, status=status, env=self.env)

    def git(self, *arguments):
        identity = "-c", "user.name=Test", "-c", "user.email=test@example.invalid"
        return subprocess.check_output(
            ["git", *identity, *arguments], cwd=self.path, text=True
        ).strip()

    def kept(self, run="runs/train-7"):
        copy = self.path / run / "torch-code"
        return sorted(str(each.relative_to(copy)) for each in copy.rglob("*") if each.is_file())

    def start_task(self, task, status=0):
        self.env.update(SLURM_ARRAY_JOB_ID="7", SLURM_ARRAY_TASK_ID=str(task))
        self.starts = 0
        return self.start(status)


@pytest.fixture
def job(scripts):
    return Submitted(scripts)


def test_edits_in_the_queue_and_between_starts_change_nothing(job):
    ending = """
    import importlib, inspect
    plugin = getattr(importlib, "import_" + "module")("plugins.first")
    config = pathlib.Path("conf/a.yaml").read_text(), open(pathlib.Path(__file__).parent / "conf/a.yaml").read()
    print("saw old", helper.VALUE, plugin.VALUE, *config, open("data.csv").read(), inspect.getsource(helper).strip())
    assert __file__ == os.path.abspath("train.py") and helper.__file__ == os.path.abspath("helper.py")
    """
    files = {"plugins/first.py": "VALUE = 'old'", "conf/a.yaml": "old", "data.csv": "old"}
    job.write({"train.py": SCRIPT + textwrap.dedent(ending), **files})
    job.submit("--", "train.py")
    assert job.kept() == ["conf/a.yaml", "helper.py", "plugins/first.py", "train.py"]
    for name in "train.py", "helper.py", *files:
        (job.path / name).write_text((job.path / name).read_text().replace("old", "new"))
    log = job.start(status=0)
    assert "saw old old old old old new VALUE = 'old'" in log
    for name in "train.py", "helper.py", "conf/a.yaml":
        assert (
            log.count(
                f"'{name}' has changed since the job was submitted: using the submitted version"
            )
            == 1
        )

    for name in "train.py", "helper.py", "conf/a.yaml", "plugins/first.py":
        (job.path / name).unlink()
    (job.path / "plugins").rmdir()
    assert "saw old old old old old new" in job.start(status=0)


def test_own_compressor_is_frozen_even_outside_the_project(job, tmp_path_factory):
    file = tmp_path_factory.mktemp("elsewhere") / "my k=1.py"
    file.write_text("print('imported old')\nclass Mine: compress = decompress = print")
    job.write({"train.py": SCRIPT})
    job.submit("--set", f"compress.name={file}:Mine", "--", "train.py")
    file.write_text(file.read_text().replace("old", "new"))
    assert "imported old" in job.start(status=0)


def test_resubmission_keeps_the_code_until_it_is_reloaded(job):
    job.write({"train.py": SCRIPT + "print('saw', helper.VALUE)", "helper.py": "VALUE = ("})
    job.submit("--", "train.py")
    assert "SyntaxError" in job.start(status=2)
    job.write({"helper.py": "VALUE = 'corrected'"})
    assert "warning" not in job.submit("--run-dir", "runs/train-7")  # it has made no step
    assert "saw corrected" in job.start(status=0)

    job.write({"helper.py": "VALUE = 'new'"})
    for command in [], ["--", "train.py"]:
        warning = "without your changes to 'helper.py': add --reload-recipe"
        assert warning in job.submit("--run-dir", "runs/train-7", *command)
    assert "saw corrected" in job.start(status=0)
    assert "warning" not in job.submit("--run-dir", "runs/train-7", "--reload-recipe")
    assert "saw new" in job.start(status=0)
    assert (job.path / "runs/train-7/torch-code/helper.py.2").read_text() == "VALUE = 'corrected'"

    job.submit("--run-dir", "runs/train-7", "--freeze", "off")
    job.write({"helper.py": "VALUE = 'newest'"})
    assert "saw newest" in job.start(status=0)


def test_files_that_the_run_writes_are_not_frozen(job):
    ending = """
    import pickle, shutil
    print("saw", *(open(name).read() for name in ("state.yaml", "moved.yaml", "last/meta.yaml")))
    os.mkdir("next")
    for name in "state.yaml", "partial", "next/meta.yaml":
        pathlib.Path(name).write_text(f"start {os.environ['SLURM_RESTART_COUNT']}")
    pathlib.Path("partial").replace("moved.yaml")
    shutil.rmtree("last")
    os.rename("next", "last")
    assert all(pickle.loads(pickle.dumps(each)) is each for each in (open, os.rename, os.unlink))
    """
    files = dict.fromkeys(["state.yaml", "moved.yaml", "last/meta.yaml"], "none")
    job.write({"train.py": SCRIPT + textwrap.dedent(ending), **files})
    job.submit("--", "train.py")
    job.write({"state.yaml": "of another job"})
    log = job.start(status=0)
    assert "saw none none none" in log and "warning: the script overwrites" in log
    assert [each.read_text() for each in job.path.glob("runs/train-7/.written/*-state.yaml")] == [
        "of another job"
    ]
    log = job.start(status=0)
    assert "saw start 0 start 0 start 0" in log and "changed" not in log


def test_links_package_data_and_new_arguments_are_frozen(job, tmp_path_factory):
    ending = """
    import pkgutil
    print("saw old", pkgutil.get_data("package", "a.yaml").decode(), *(open(name).read() for name in sys.argv[1:]))
    print("linked", open("conf/b.yaml").read(), open("beside/c.yaml").read())
    """
    outside = tmp_path_factory.mktemp("conf")
    (job.path / "conf").symlink_to(outside)
    (job.path / "current").symlink_to("v1")
    configs = "v1/package/a.yaml", "conf/b.yaml", "beside/c.yaml"
    job.write(
        {
            "v1/train.py": SCRIPT + textwrap.dedent(ending),
            "v1/helper.py": "",
            "v1/package/__init__.py": "",
        }
    )
    job.write(
        {**dict.fromkeys(configs, "old"), "beside/mean.pt": "", "v2/train.py": "print('saw new')"}
    )
    job.submit("--", "current/train.py")
    job.write(dict.fromkeys(configs, "new"))
    assert (
        "warning: 'beside/c.yaml' has changed since the submission, and is not frozen"
        in job.start(status=0)
    )
    job.write({"later.yaml": "old"})
    job.submit("--run-dir", "runs/train-7", "--", "current/train.py", "later.yaml")
    job.write({"later.yaml": "new"})
    (job.path / "current").unlink()
    (job.path / "current").symlink_to("v2")
    log = job.start(status=0)
    assert "saw old old old" in log and "linked old new" in log


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_spawned_processes_run_the_submitted_code(job, method):
    script = f"""
    import multiprocessing, helper
    def work():
        print("child saw old", helper.VALUE, flush=True)
    if __name__ == "__main__":
        child = multiprocessing.get_context("{method}").Process(target=work)
        child.start()
        child.join()
    """
    job.write({"train.py": script})
    job.submit("--python", sys.executable, "--", "train.py")
    job.write({"train.py": script.replace("old", "new"), "helper.py": "VALUE = 'new'"})
    assert "child saw old old" in job.start(status=0)


def test_a_module_with_a_library_outside_its_project_is_frozen(job, tmp_path_factory, monkeypatch):
    outside = tmp_path_factory.mktemp("editable")
    (outside / "real").mkdir()
    (outside / "link").symlink_to("real")
    monkeypatch.setenv("PYTHONPATH", str(outside / "link"))
    library = outside / "real/library"
    script = (
        "import library; from library import fast\nprint('saw old', library.VALUE)\nimport "
        "project.late"
    )
    job.write(
        {
            "project/__init__.py": "",
            "project/__main__.py": script,
            library / "__init__.py": "VALUE = 'old'",
        }
    )
    job.write({library / "fast.py": "", library / "other.abi3.so": ""})
    assert "warning: compiled modules cannot be frozen" in job.submit("--", "-m", "project")
    job.write(
        {"project/__main__.py": "", library / "__init__.py": "VALUE = 'new'", "project/late.py": ""}
    )
    log = job.start(status=0)
    assert "saw old old" in log and "warning: the job has no copy of 'project/late.py'" in log


def test_the_commit_and_the_packages_are_recorded_but_no_data_or_outputs(
    job, tmp_path_factory, monkeypatch
):
    site = tmp_path_factory.mktemp("site")
    (site / "thing-1.0.dist-info").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(site))
    job.write({"train.py": SCRIPT + "open('labels.json')", "ds.json": "{}"})
    job.git("init", "-q")
    job.git("add", "train.py", "helper.py", "ds.json")
    job.git("commit", "-qm", "Start")
    others = (
        "venv/pyvenv.cfg",
        "venv/a.py",
        "logs/0/hparams.yaml",
        "logs/0/a.ckpt",
        "out/a.yaml",
        ".cache/a.py",
    )
    job.write({**dict.fromkeys(others, ""), "helper.py": "VALUE = 'new'\n", "labels.json": "[]"})
    job.write({"large.yaml": "- 1\n" * 100_000})
    job.submit("--checkpoints", "out", "--", "train.py", "--labels=labels.json")
    assert job.kept() == ["ds.json", "helper.py", "train.py"]
    record = json.loads((job.path / "runs/train-7/code.json").read_text())
    assert (record["commit"], record["packages"]["thing"]) == (job.git("rev-parse", "HEAD"), "1.0")
    job.git("apply", "--reverse", "runs/train-7/code.patch")
    assert job.git("diff") == ""

    (site / "thing-1.0.dist-info").rename(site / "thing-2.0.dist-info")
    job.write({"labels.json": "[1]"})
    log = job.start(status=0)
    assert f"as it was submitted, commit {record['commit'][:10]} with uncommitted changes" in log
    assert "warning: packages have changed since the job was submitted: thing 1.0 -> 2.0" in log
    assert "warning: 'labels.json' has changed since the submission, and is not frozen" in log


def test_too_much_code_is_an_error_only_if_the_script_imports_it(job):
    job.write({"train.py": SCRIPT, "table.py": f"TABLE = '{os.urandom(2 << 20).hex()}'"})
    assert "1 file(s) that no import statement leads to are not frozen" in job.submit(
        "--", "train.py"
    )
    job.write({"train.py": "import table"})
    error = job.submit("--", "train.py", status=2)
    assert "the largest files are 'table.py' (4.0 MiB)" in error and "--freeze off" in error
    job.submit("--freeze", "off", "--", "train.py")


SWEPT = """
import json, os, sys, torch
lr, text, out = float(sys.argv[1]), sys.argv[2], sys.argv[3]
weight = torch.nn.Parameter(torch.zeros(1))
optimizer = torch.optim.SGD([weight], lr=lr)
for _ in range(5):
    optimizer.zero_grad()
    (weight - 1).square().sum().backward()
    optimizer.step()
torch.save(dict(weight=weight.data, optimizer=optimizer.state_dict(), arguments=sys.argv[1:]), f"{out}/last.pt")
json.dump({"eval_loss": lr}, open(f"{out}/results.json", "w"))
"""


def test_values_of_a_sweep_stay_data_and_the_report_ranks_its_tasks(job):
    import torch

    values = ["$(touch hit) `id` *", "it's, {lr} \\ \n{run}"]
    job.write({"train.py": SWEPT})
    options = "--array", "lr=0.1,0.4", "--array", f'text={values[0]},"{values[1]}"'
    job.submit(
        *options,
        "--array",
        'note=it\'s "so"',
        "--on-restart",
        "{note} {checkpoint}",
        "--",
        "train.py",
        "{lr}",
        "${lr}:{text}",
        "{run}",
    )
    assert "#SBATCH --array=0-3" in (job.path / "job.sh").read_text()
    for task in 0, 1, 1, 3:
        job.start_task(task)
    runs = sorted((job.path / "runs/train-7").glob("lr-*"))
    saved = [torch.load(run / "last.pt")["arguments"] for run in runs]
    assert (
        saved[0] == ["0.1", "${lr}:" + values[0], str(runs[0])] and not (job.path / "hit").exists()
    )
    assert saved[1] == [
        "0.1",
        "${lr}:" + values[1],
        str(runs[1]),
        'it\'s "so"',
        str(runs[1] / "last.pt"),
    ]

    def lockstep(*arguments):
        return launch([PROGRAM, *arguments], job.path, env=job.env)

    assert "Best: lr-0.4_text-it_s" in lockstep("report", "runs/train-7")
    assert "Best: lr-0.1_" in lockstep("report", "runs/train-7", "--rank-by", "eval_loss")
    assert "sweep runs/train-7: 3 done, 1 queued" in lockstep("watch", "7")
    assert "all tasks of a sweep run the same code" in job.submit(
        "--run-dir", runs[2], "--reload-recipe", status=2
    )
    job.submit("--run-dir", runs[2])
    assert "#SBATCH --array=0-0" in (job.path / "job.sh").read_text()
    assert f"restart 0: {runs[2]} from last.pt" in job.start_task(0)


def test_a_change_during_the_launch_gets_one_warning_whoever_makes_it(job):
    ending = """
    import ctypes, importlib
    open("shell.yaml").read()
    os.system("echo new >shell.yaml; echo 'VALUE = 1' >helper.py")
    ctypes.CDLL(None).rename(b"prepared.txt", b"library.yaml")
    importlib.reload(helper)
    if os.fork() == 0:
        open("library.yaml").read()
        os._exit(0)
    os.wait()
    for name in "shell.yaml", "shell.yaml", "queued.yaml", "same.yaml":
        open(name).read()
    """
    configs = dict.fromkeys(["shell.yaml", "library.yaml", "queued.yaml", "same.yaml"], "old")
    job.write({"train.py": SCRIPT + textwrap.dedent(ending), "prepared.txt": "new", **configs})
    job.submit("--", "train.py")
    job.write({"queued.yaml": "new"})
    warned = re.findall(r"warning: '(.*)' has changed since this launch began", job.start(status=0))
    assert sorted(warned) == ["helper.py", "library.yaml", "shell.yaml"]

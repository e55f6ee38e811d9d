"""No copy is readable by more users than its original, and no other user's cache is trusted."""

import base64
import json
import os
import re
import stat
import sys
import tempfile
import zlib
from pathlib import Path
from unittest import mock

import pytest
from conftest import PROGRAM, launch
from test_run_frozen import SCRIPT, Submitted

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base.kept.access import EVERYONE, OWNER, readers_of  # noqa: E402
from lockstep._base.kept.code import Snapshot  # noqa: E402
from lockstep._base.kept.local_modules import read_source  # noqa: E402
from lockstep._run.startup.compiler_caches import CacheArchive  # noqa: E402

SECRET = "abc123secret"


@pytest.fixture(autouse=True)
def usual_umask():
    previous = os.umask(0o022)
    yield
    os.umask(previous)


@pytest.fixture
def job(scripts):
    return Submitted(scripts)


@pytest.fixture
def public():
    """Yields a temporary directory that every user can enter, unlike those of pytest."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def holders(directory, text=SECRET):
    """Returns the modes of the files that hold the text, also as submitted code."""
    found = {}
    for path in filter(Path.is_file, directory.rglob("*")):
        if path.is_symlink() or ".git" in path.parts:
            continue
        content = path.read_bytes()
        blocks = re.findall(rb"<<'END_OF_CODE'.*?\n(.*?)\nEND_OF_CODE", content, re.DOTALL)
        for block in [content] if path.suffix == ".code" else blocks:
            content += zlib.decompress(base64.b64decode(block))
        if text.encode() in content:
            found[str(path.relative_to(directory))] = mode_of(path)
    return found


@pytest.mark.parametrize(
    ("directory_mode", "file_mode", "copy_mode"),
    [
        (0o755, 0o644, 0o644),
        (0o711, 0o644, 0o644),
        (0o755, 0o640, 0o640),
        (0o750, 0o644, 0o640),
        (0o755, 0o600, 0o600),
        (0o700, 0o644, 0o600),
        (0o755, 0o604, 0o600),
    ],
)
def test_a_copy_has_the_readers_of_its_original(public, directory_mode, file_mode, copy_mode):
    (public / "project").mkdir(directory_mode)
    (original := public / "project/net.py").write_text(SECRET)
    original.chmod(file_mode)
    if os.geteuid() == 0:  # the copy would get another group
        for path in original, original.parent:
            os.chown(path, -1, 4321)
    (link := public / "net.py").symlink_to(original)
    snapshot = Snapshot(str(public), {str(link): read_source("net", str(link))})
    Snapshot.from_json(json.loads(json.dumps(snapshot.as_json()))).store(str(public / "run"))
    copy = public / "run/torch-code/net.py"
    assert mode_of(copy) == copy_mode
    assert copy_mode != 0o640 or copy.stat().st_gid == original.stat().st_gid


def test_a_file_that_becomes_private_takes_its_copies_along(public):
    original, copies = public / "net.py", public / "run/torch-code"

    def store(text, mode):
        original.write_text(text)
        original.chmod(mode)
        source = read_source("net", str(original))
        Snapshot(str(public), {str(original): source}).store(str(public / "run"))
        return {each.name: mode_of(each) for each in copies.iterdir()}

    assert store("first", 0o644) == {"net.py": 0o644}
    assert store("first", 0o600) == {"net.py": 0o600}
    assert store("second", 0o644) == {"net.py": 0o644, "net.py.1": 0o600}
    assert (readers_of(original), readers_of(copies / "net.py.1")) == (EVERYONE, OWNER)


def test_code_that_an_earlier_release_has_submitted_opens_and_stays_private(public):
    entry = {"home": str(public), "modules": {str(public / "net.py"): ["net", "", SECRET]}}
    Snapshot.from_json(entry).store(str(public / "run"))
    assert holders(public) == {"run/torch-code/net.py": 0o600}


def test_private_and_ignored_files_are_not_frozen(job, tmp_path_factory):
    outside = tmp_path_factory.mktemp("outside")
    outside.chmod(0o755)
    (job.path / "linked").symlink_to(outside)
    secrets = ["own.yaml", "own.py", "closed/a.toml", "ignored.yaml", "local/a.ini", "linked/a.cfg"]
    job.write({"train.py": SCRIPT, "new.yaml": "", **dict.fromkeys(secrets, SECRET)})
    job.write({".gitignore": "ignored.yaml\nlocal/\nlinked\n"})
    job.git("init", "-q")
    for name in "own.yaml", "own.py", "closed":
        (job.path / name).chmod(0o700)
    log = job.submit("--", "train.py")
    assert job.kept() == ["helper.py", "new.yaml", "train.py"]
    assert "so not frozen: 'closed/a.toml', 'ignored.yaml', 'own.py', 'own.yaml'" in log
    assert holders(job.path).keys() == set(secrets[:-1])


def test_a_home_directory_is_not_searched(job):
    job.write({"train.py": SCRIPT, "other/deploy/credentials.toml": ""})
    job.submit("--run-dir", "project", "--", "train.py")
    assert "other/deploy/credentials.toml" in job.kept("project")
    job.env["HOME"] = str(job.path)
    job.submit("--run-dir", "home", "--", "train.py")
    assert job.kept("home") == ["helper.py", "train.py"]


def test_a_private_file_that_the_job_needs_is_frozen_privately(public, scripts):
    scripts.path = public
    job = Submitted(scripts)
    job.write({"train.py": SCRIPT, "keys.yaml": SECRET, "old.sh": ""})
    job.git("init", "-q")
    job.git("add", "train.py", "helper.py")
    job.git("commit", "-qm", "Start")
    job.write({"helper.py": f"TOKEN = '{SECRET}'\n"})
    for name in "helper.py", "keys.yaml":
        (public / name).chmod(0o600)
    script = "--", "train.py", "--keys=keys.yaml", f"--token={SECRET}"
    log = job.submit("-o", "old.sh", *script)
    assert "frozen because the job needs it: 'helper.py', 'keys.yaml'" in log
    (public / "job.sh").unlink()  # the mock of sbatch has written it
    printing = '"$0" slurm --launcher srun "$@" >printed.sh'
    launch(["sh", "-c", printing, PROGRAM, *script], public, env=job.env)
    found = holders(public)
    in_run = ".submission.code", ".submission.yaml", "code.patch", "torch-code/keys.yaml"
    assert found.keys() >= {"old.sh", "printed.sh", *(f"runs/train-7/{each}" for each in in_run)}
    assert set(found.values()) == {0o600}, found
    assert mode_of(public / "runs/train-7/torch-code/train.py") == 0o644


def test_the_arguments_of_a_script_stay_private(scripts):
    scripts.write(SCRIPT.replace("import helper", ""))
    scripts.run("train.py", "--token", SECRET)
    files = "script.json", ".start.json", ".saves.json"
    assert holders(scripts.path / "run") == dict.fromkeys(files, 0o600)


def test_a_run_keeps_a_private_model_file_privately(project):
    project.write(f"import keys  # {SECRET}")
    (project.path / "keys.py").write_text(f"TOKEN = '{SECRET}'")
    for name in "net.py", "keys.py":
        (project.path / name).chmod(0o600)
    project.train("train.steps=1")
    assert holders(project.path / "run") == {"net.py": 0o600, "torch-code/keys.py": 0o600}


def test_a_compiler_cache_of_another_user_is_reported_and_not_used(scripts, monkeypatch):
    monkeypatch.delenv("TORCHINDUCTOR_CACHE_DIR", raising=False)
    monkeypatch.setenv("SLURM_TMPDIR", str(scripts.path))
    scripts.write("import os; print('cache', os.environ['TORCHINDUCTOR_CACHE_DIR'])")
    scripts.run()
    (cache,) = scripts.path.glob("torchinductor_*")
    assert f"cache {cache}\n" in scripts.log and not scripts.warnings()
    if os.geteuid() == 0:
        os.chown(cache, 4321, -1)
    else:  # only root can give a directory away
        cache.rmdir()
        cache.touch()
    assert f"cache {cache}.1\n" in scripts.run()
    assert f"warning: {cache} is not a directory of yours" in scripts.log


def test_the_archive_of_a_compiler_cache_is_private_and_only_the_users_own_is_restored(tmp_path):
    (tmp_path / "cache").mkdir()
    (tmp_path / "cache/kernel.py").write_text(SECRET)
    os.utime(tmp_path / "cache/kernel.py", (1, 1))
    warnings = []
    archive = CacheArchive(str(tmp_path / "cache"), str(tmp_path), warnings.append)
    archive.save()
    assert mode_of(archive.path) == 0o600
    assert CacheArchive(str(tmp_path / "next"), str(tmp_path), warnings.append).restore() == 1
    with mock.patch("os.geteuid", return_value=os.getuid() + 1):
        assert CacheArchive(str(tmp_path / "other"), str(tmp_path), warnings.append).restore() == 0
    assert len(warnings) == 1 and "it belongs to another user" in warnings[0]

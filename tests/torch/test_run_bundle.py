"""`lockstep run --stage-python` reads installed packages from a bundle, and never a stale one."""

import gc
import importlib.util
import json
import os
import re
import shutil
import sys
import time

import pytest
from scripted import DDP_SCRIPT

PACKAGE = {
    "shelf/__init__.py": """
import os, pathlib
from . import values
HOME = os.path.dirname(__file__)
with os.scandir(HOME + "/plugins") as entries:  # as Transformers finds its models
    PLUGINS = {each.name: open(each).read() for each in entries if each.is_file()}
with pathlib.Path(HOME, "table.txt").open("rb") as file:
    TABLE = file.name, os.read(file.fileno(), 99).decode(), os.path.getsize(file.name)
HAS_EXTRA = os.path.exists(HOME + "/optional/extra")
def fail():
    open(HOME + "/missing.txt")
""",
    "shelf/values.py": "VALUE = 1",
    "shelf/late.py": "VALUE = 1",
    "shelf/table.txt": "one",
    "shelf/plugins/a.txt": "one",
    "shelf/optional/readme": "",
}
# This script writes what it sees, and the files of the package that Python has really listed or
# opened as code.
SCRIPT = """
import importlib.util, inspect, json, os, sys, traceback, torch
touched = []
sys.addaudithook(lambda event, given: event in ("open", "os.listdir", "os.scandir") and touched.append(str(given[0])))
import shelf, own, editable
early = [each for each in touched if "/shelf" in each and not each.endswith(".txt")]
try:
    shelf.fail()
except OSError:
    trace = traceback.format_exc() if sys.version_info >= (3, 11) else ""
try:
    os.stat(shelf.HOME + "/optional/extra")
except OSError:
    trace += traceback.format_exc() if sys.version_info >= (3, 11) else ""
seen = dict(values=[shelf.values.VALUE, own.VALUE, editable.VALUE], new=bool(importlib.util.find_spec("new")))
seen.update(data=[shelf.PLUGINS, shelf.TABLE, shelf.HAS_EXTRA], trace=trace, source=inspect.getsource(shelf.values))
seen.update(module=[shelf.__file__, shelf.__path__, shelf.__spec__.cached, type(shelf.__loader__).__name__])
seen.update(code=shelf.fail.__code__.co_filename, same=os.path.samestat(os.stat(shelf.__file__), os.fstat(os.open(shelf.__file__, 0))))
optimizer = torch.optim.SGD([torch.nn.Parameter(torch.ones(1))], 0.1)
exec(sys.argv[1])
optimizer.step()
import shelf.late
seen.update(late=shelf.late.VALUE, restored=[type(each).__name__ for each in (open, os.stat)])
json.dump([seen, early], open(f"seen.{os.environ['RANK']}", "w"))
"""


class Environment:
    def __init__(self, scripts):
        self.scripts, self.site = scripts, scripts.path / "site-packages"
        files = {f"site-packages/{name}": text for name, text in PACKAGE.items()}
        for name, text in {
            **files,
            "own.py": "VALUE = 1",
            "checkout/editable.py": "VALUE = 1",
        }.items():
            (scripts.path / name).parent.mkdir(parents=True, exist_ok=True)
            (scripts.path / name).write_text(text)
            # Python's own check of a .pyc file compares times only in whole seconds.
            os.utime(scripts.path / name, (1e9, 1e9))
        scripts.write("import sys; sys.dont_write_bytecode = False", SCRIPT)

    def start(self, code="", staged=True, ranks=1, cache="cache"):
        """Returns what rank 0 has seen."""
        home = self.scripts.path
        variables = {
            "PYTHONPATH": f"{self.site}:{home}/checkout",
            "XDG_CACHE_HOME": str(home / cache),
        }
        self.log = self.scripts.run(
            *["--stage-python"] * staged, "train.py", code, ranks=ranks, env=variables
        )
        results = [json.loads((home / f"seen.{rank}").read_text()) for rank in range(ranks)]
        assert all(seen == results[0][0] for seen, _ in results)
        self.touched = [path for _, paths in results for path in paths]
        return results[0][0]

    @property
    def bundle(self):
        (path,) = self.scripts.path.glob("cache/lockstep/python/*.bundle")
        return path

    def has_served(self):
        return "from the bundle" in self.log and not self.touched


@pytest.fixture
def environment(scripts):
    environment = Environment(scripts)
    environment.first = environment.start()
    assert "recorded" in environment.log and environment.touched
    return environment


def test_all_ranks_import_from_the_bundle_and_see_no_difference(environment):
    assert environment.start(ranks=3) == environment.first and environment.has_served(), (
        environment.touched
    )
    assert "recorded" not in environment.log and not environment.scripts.warnings()
    assert environment.start(staged=False) == environment.first and "bundle" not in environment.log


def rewrite_unnoticeably(path, text):
    """Keeps the inode, the size and the modification time."""
    before = path.stat()
    path.write_text(text)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def upgrade(site):
    """Replaces the package `shelf` with a new version in the way that pip does."""
    shutil.copytree((site / "shelf").rename(site / "~helf"), site / "shelf")
    (site / "shelf/values.py").write_text("VALUE = 2")
    shutil.rmtree(site / "~helf")


CHANGES = {
    "install": lambda site: (site / "new.py").touch(),
    "upgrade": upgrade,
    "edit": lambda site: (site / "shelf/values.py").write_text("VALUE = 2"),
    "hidden_edit": lambda site: rewrite_unnoticeably(site / "shelf/table.txt", "two"),
    "removal": lambda site: (site / "shelf/plugins/a.txt").unlink(),
    "new_entry": lambda site: (site / "shelf/plugins/b.txt").touch(),
    "no_longer_missing": lambda site: (site / "shelf/optional/extra").touch(),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_to_the_environment_invalidates_the_bundle(environment, change):
    CHANGES[change](environment.site)
    seen = environment.start()
    assert (
        f"out of date, because {environment.site}" in environment.log and seen != environment.first
    )
    assert environment.start() == seen and environment.has_served()
    assert environment.start(staged=False) == seen


def test_a_pyc_file_that_has_hidden_an_edit_can_be_removed(environment):
    time.sleep(1.1)
    rewrite_unnoticeably(source := environment.site / "shelf/values.py", "VALUE = 2")
    environment.start()  # Python itself still uses the .pyc file
    os.remove(importlib.util.cache_from_source(source))
    assert environment.start()["values"][0] == 2


def test_own_modules_and_editable_installs_are_never_bundled(environment):
    for name in "own.py", "checkout/editable.py":
        (environment.scripts.path / name).write_text("VALUE = 2")
    assert environment.start()["values"] == [1, 2, 2] and environment.has_served()


def test_a_module_that_is_not_in_the_bundle_comes_from_its_usual_place(environment):
    (environment.site / "shelf/late.py").write_text("VALUE = 2")
    assert environment.start("import shelf.late")["late"] == 2 and environment.has_served()


RELOAD = (
    "; importlib.invalidate_caches(); import new; seen['after'] = "
    "importlib.reload(shelf.values).VALUE"
)
CHANGES_BY_THE_SCRIPT = {
    "pip": "os.system('cd site-packages; touch new.py; echo VALUE = 2 >shelf/values.py')" + RELOAD,
    "open": "print('VALUE = 2', file=open(shelf.values.__file__, 'w'))"
    + RELOAD.replace(" import new;", ""),
}


@pytest.mark.parametrize("change", CHANGES_BY_THE_SCRIPT)
def test_the_script_sees_its_own_changes_to_the_environment(environment, change):
    assert (
        environment.start(CHANGES_BY_THE_SCRIPT[change])["after"] == 2
        and "from the bundle" in environment.log
    )


def test_an_edit_by_another_process_during_the_start_is_reported(environment):
    environment.start("os.system('echo VALUE = 2 >site-packages/shelf/values.py')")
    (warning,) = environment.scripts.warnings()
    assert "shelf/values.py has changed during the start" in warning
    assert environment.start()["values"][0] == 2


DAMAGE = {
    "empty": lambda data: b"",
    "truncated": lambda data: data[:-9],
    "flipped": lambda data: data[:-99] + bytes([data[-99] ^ 1]) + data[-98:],
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_bundle_is_ignored_and_replaced(environment, damage):
    environment.bundle.write_bytes(DAMAGE[damage](environment.bundle.read_bytes()))
    assert environment.start(ranks=2) == environment.first and "it is damaged" in environment.log
    assert environment.start() == environment.first and environment.has_served()


def test_a_script_without_a_step_records_a_bundle_and_uses_it(scripts):
    scripts.write("import colorsys")
    for expected in "recorded", "from the bundle":
        assert expected in scripts.run("--stage-python", env={"XDG_CACHE_HOME": str(scripts.path)})
        assert not scripts.warnings()


COLLECTS = """
import gc, sys, torch
usual = USUAL
sys.modules.pop("colorsys", None)
gc.collect()
for _ in range(3):
    gc.collect(1)
import colorsys
assert gc.get_threshold()[2] > usual[2]  # the next full collection has been postponed
if sys.argv[1] == "own":
    gc.set_threshold(*(usual := (900, 9, 9)))
import sched
torch.optim.SGD([torch.nn.Parameter(torch.ones(1))], 0.1).step()
assert gc.get_threshold() == usual
"""


@pytest.mark.skipif(gc.get_threshold()[2] == 0, reason="this Python collects incrementally")
@pytest.mark.parametrize("thresholds", ["default", "own"])
def test_the_garbage_collector_has_the_thresholds_of_the_script_after_step_1(scripts, thresholds):
    scripts.write(COLLECTS.replace("USUAL", str(gc.get_threshold())))
    scripts.run("--stage-python", "train.py", thresholds, env={"XDG_CACHE_HOME": str(scripts.path)})


def test_an_unwritable_cache_is_only_a_warning(environment):
    assert environment.start(cache="own.py") == environment.first
    assert "cannot write the bundle" in environment.scripts.warnings()[0]


def test_pytorch_itself_comes_from_the_bundle_with_its_own_libraries(scripts):
    scripts.python = sys.executable
    scripts.write(
        DDP_SCRIPT,
        """
        import pickle
        assert pickle.loads(pickle.dumps(open)) is open
        losses = [step() for _ in torch.utils.data.DataLoader(range(3), num_workers=1)]
        libraries = {line.split()[-1] for line in open("/proc/self/maps") if "/lib" in line.rpartition(" ")[2][-40:]}
        chosen = sorted(each for each in libraries if any(name in each for name in ("omp", "nccl", "cudnn", "stdc++")))
        torch.save([losses, chosen], f"result.{rank}")
        """,
    )
    results = []
    for options in [], ["--stage-python"], ["--stage-python"]:
        scripts.run(*options, ranks=2, env={"XDG_CACHE_HOME": str(scripts.path / "cache")})
        results.append(scripts.saved("result", 2))
    assert results[0] == results[1] == results[2] and not scripts.warnings()
    assert int(re.search(r"importing (\d+) files from the bundle", scripts.log)[1]) > 500

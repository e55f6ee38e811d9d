"""`lockstep check` changes no file and no job, whatever the user's code starts, and ends in
time."""

import os
import shutil
import subprocess
import sys
import textwrap

import pytest
from checked import contents
from conftest import REDIRECT_LIBRARY, launch, require_on_time, with_growing_margin

# A correct script, with a place for code before its training and one in its signal handler.
TRAINING = """
import ctypes, os, signal, subprocess, sys, torch
stop = []
def on_signal(*_):
    stop.append(True)
    {handler}
signal.signal(signal.SIGTERM, on_signal)
{start}
torch.manual_seed(0)
model = torch.nn.Linear(4, 4)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
step = 0
if os.path.exists("model.pt"):
    weights, step = torch.load("model.pt")
    model.load_state_dict(weights)
while step < 30 and not stop:
    optimizer.zero_grad()
    model(torch.full((4,), step / 100)).square().sum().backward()
    if torch.distributed.is_initialized():
        torch.distributed.all_reduce(model.weight.grad)
    optimizer.step()
    step += 1
if os.environ["RANK"] == "0":
    torch.save((model.state_dict(), step), "model.pt")
"""


def write_script(directory, start="", handler="pass"):
    (directory / "train.py").write_text(
        TRAINING.format(start=textwrap.dedent(start), handler=handler)
    )


@pytest.fixture
def mocks(tmp_path):
    """A directory with commands that print their name and arguments."""
    directory = tmp_path / "mocks"
    directory.mkdir()
    for name in "sbatch", "scancel", "scontrol", "srun", "salloc", "squeue", "ssh":
        (directory / name).write_text(f'#!/bin/sh\necho ran {name} "$@"\n')
        (directory / name).chmod(0o755)
    return directory


@pytest.fixture
def view(tmp_path):
    """The variables that put a program into a view."""
    for layer in "upper", "hidden":
        (tmp_path / "work/trial" / layer).mkdir(parents=True)
    return {"LD_PRELOAD": str(REDIRECT_LIBRARY), "LOCKSTEP_CHECK_DIRECTORY": str(tmp_path / "work")}


def test_script_in_an_allocation_starts_programs_but_changes_no_file_and_no_job(
    check, tmp_path, mocks
):
    (tmp_path / "kept").write_text("the user's")
    (tmp_path / "extensions").mkdir()
    (tmp_path / "extensions/built").touch()
    start = """
        torch.distributed.init_process_group("gloo")
        subprocess.run(["sh", "-c", "echo changed >kept"], env={"PATH": os.environ["PATH"]}, check=True)
        assert os.path.exists(os.environ["TORCH_EXTENSIONS_DIR"] + "/built")
        assert subprocess.check_output(["mocks/squeue"]) == b"ran squeue\\n"
        """
    handler = (
        f"""assert b"ran" not in subprocess.check_output(["{mocks}/sbatch", "job.sh"], env={{}})"""
    )
    write_script(tmp_path, start, handler)
    allocation = {"SLURM_JOB_ID": "17", "SLURM_JOB_NUM_NODES": "1", "SLURM_JOB_CPUS_PER_NODE": "2"}
    env = {
        **allocation,
        "PATH": f"{mocks}:{os.environ['PATH']}",
        "TORCH_EXTENSIONS_DIR": f"{tmp_path}/extensions",
    }
    lines = check("-n2", "--", "train.py", env=env)
    assert (
        "jobs: the script called 'sbatch job.sh', which the check did not run" in lines["note"]
    ), lines["log"]
    # which is no fault of the restart
    assert any("train on the same batches" in note for note in lines["note"])


@pytest.mark.parametrize(
    ("command", "refused"),
    [
        ("sbatch --parsable job.sh", "sbatch --parsable job.sh"),
        ("env -i mocks/scancel 17", "scancel 17"),
        ("scontrol -v requeue 17", "scontrol -v requeue 17"),
        ("srun hostname", "srun hostname"),
        ("cp /bin/echo salloc; ./salloc ran", "salloc ran"),
        ("ln -s mocks/sbatch submit; ./submit job.sh", "sbatch job.sh"),
        ("mocks/ssh login 'cd a && sbatch job.sh'", "ssh login cd a && sbatch job.sh"),
        ("mocks/ssh login cat job.sbatch", None),
        ("scontrol -o show job 17", None),
        ("srun --version", None),
        ("squeue", None),
    ],
)
def test_command_runs_unless_it_changes_jobs(tmp_path, mocks, view, command, refused):
    env = {"PATH": f"{mocks}:{os.environ['PATH']}"}
    output = launch(["sh", "-c", command], tmp_path, env={**env, **view})
    assert ("ran" in output) == (refused is None)
    record = tmp_path / "work/commands"
    assert (record.read_text().strip() if record.exists() else None) == refused
    assert "ran" in launch(["sh", "-c", command], tmp_path, env=env)


CHANGES = """
    set -e
    echo new >a/new; echo more >>a/kept; echo other >link/replaced; rm a/removed; mv a/moved a/b/moved
    mv c d; rm -r e; mkdir e; echo again >e/second; ln -s b a/latest; ln a/b/moved a/hard; chmod 600 a/hard
    cp -r a/latest/ copy; (cd copy; echo up >../a/up; mv "$(mktemp XXXXXX)" made); sed -i s/old/edited/ a/b/deep
    rmdir a 2>&1 || mkdir a 2>&1 || cat a/removed 2>&1 || true
    cp a/new a/target; env -i /bin/sh -c 'echo without variables >>a/kept'
    mkdir bin; echo '#!/bin/sh' >bin/own; echo 'echo own $1 >>a/kept' >>bin/own; chmod +x bin/own; cp /bin/echo bin/say
    bin/own 1; PATH=$PWD/bin:$PATH; env own 2; env say 3
    "$0" -S -c 'if True:
        import ctypes, os, pathlib, shutil, socket, sqlite3, subprocess
        shutil.copytree("a", "tree", symlinks=True); shutil.rmtree("f"); os.replace("a/new", "a/kept2")
        sqlite3.connect("a/base.db").execute("create table t (x)").connection.commit()
        print(pathlib.Path("a/latest/moved").resolve().relative_to(os.getcwd()))
        subprocess.run(["bin/own", "4"], env={}, check=True)
        os.waitpid(os.posix_spawnp("own", ["own", "5"], {"LD_PRELOAD": "libm.so.6"}), 0)
        output = (os.POSIX_SPAWN_OPEN, 1, "a/spawned", os.O_WRONLY | os.O_TRUNC, 0)
        os.waitpid(os.posix_spawn("bin/say", ["say", "6"], {}, file_actions=[output]), 0)
        if os.fork() == 0:
            ctypes.CDLL(None).execle(b"bin/own", b"own", b"7", None, (ctypes.c_char_p * 1)())
        os.wait()
        server = socket.socket(socket.AF_UNIX); server.bind("bin/socket"); server.listen()
        socket.socket(socket.AF_UNIX).connect("bin/socket"); os.unlink("bin/socket")
        os.environ.clear(); os.system("bin/own 8")'
    find . -printf '%p %y %m %l\\n' | sort; grep -rI '' . | sort
"""


def test_redirected_programs_see_what_they_would_see_without_it(tmp_path, view):
    names = (
        "a/kept a/kept2 a/replaced a/removed a/moved a/target a/spawned a/b/deep c/x/y e/first "
        "f/g/h"
    )
    for root in tmp_path / "real", tmp_path / "view":
        for name in names.split():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text("old\n")
        (root / "link").symlink_to("a")
    before = contents(tmp_path / "view")
    command = ["sh", "-c", CHANGES, sys.executable]
    expected = launch(command, tmp_path / "real")
    assert launch(command, tmp_path / "view", env=view) == expected
    assert contents(tmp_path / "view") == before
    assert all(f"a/kept:own {each}" in expected for each in (1, 2, 4, 5, 7, 8))


LIBRARIES = """
    set -e
    mkdir own; echo 'int answer(void) { return 42; }' | cc -shared -fPIC -x c - -o own/libnew.so
    "$0" -S -c 'import ctypes; print(ctypes.CDLL("own/libnew.so").answer(), ctypes.CDLL("./libloader.so").loads())'
"""


@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
def test_new_library_loads_and_an_existing_one_keeps_its_search_path(tmp_path, view):
    (tmp_path / "private").mkdir()
    loader = '#include <dlfcn.h>\nint loads(void) { return dlopen("libinner.so", RTLD_NOW) != 0; }'
    for source, name in (loader, "libloader.so"), ("int inner;", "private/libinner.so"):
        command = [
            "cc",
            "-shared",
            "-fPIC",
            "-x",
            "c",
            "-",
            "-o",
            name,
            "-Wl,-rpath,$ORIGIN/private",
        ]
        subprocess.run(command, input=source, text=True, cwd=tmp_path, check=True)
    assert launch(["sh", "-c", LIBRARIES, sys.executable], tmp_path, env=view) == "42 1\n"
    assert not (tmp_path / "own").exists()


@pytest.mark.skipif(not shutil.which("ninja"), reason="needs Ninja")
@pytest.mark.parametrize("compilations", [0, 1])
def test_extension_is_compiled_only_if_it_is_missing_and_then_once(
    check, scripts, tmp_path, compilations
):
    (tmp_path / "op.cpp").write_text('extern "C" int answer() { return 42; }')
    start = f"""
        import torch.utils.cpp_extension
        library = os.environ["TORCH_EXTENSIONS_DIR"] + "/op/op.so"
        built = os.path.exists(library) and os.path.getmtime(library)
        torch.utils.cpp_extension.load("op", ["op.cpp"], is_python_module=False)
        assert ctypes.CDLL(library).answer() == 42
        if os.path.getmtime(library) != built and "LOCKSTEP_CHECK_DIRECTORY" in os.environ:
            assert {compilations}
            os.mkdir(os.environ["LOCKSTEP_CHECK_DIRECTORY"] + "/compiled")  # fails the second time
        """
    write_script(tmp_path, start)
    env = {"TORCH_EXTENSIONS_DIR": f"{tmp_path}/extensions"}
    if not compilations:
        scripts.run(env=env)
    check("-n1", "--", "train.py", env=env)


def test_script_without_the_dashes_is_refused_at_its_first_step(check, tmp_path, preloaded_python):
    (tmp_path / "nets.py").write_text(
        "import torch\ndef make_model(): return torch.nn.Linear(4, 4)"
    )
    (tmp_path / "notes.txt").write_text("the user's")
    write_script(tmp_path, "from nets import make_model\nopen('notes.txt', 'w').close()")
    lines = check(
        "train.py", "--set", f"model.torch.python={preloaded_python}", python="", status=2
    )
    assert (
        "'train.py' is a script, not a model file" in lines["FAILED"][0]
        and "lockstep check --" in lines["log"]
    )


def test_script_without_an_optimizer_is_ended_after_its_backward_passes(check, tmp_path):
    (tmp_path / "train.py").write_text(
        "import torch\nwhile True: torch.ones(1, requires_grad=True).backward()"
    )
    (failure,) = check("-n1", "--", "train.py", status=2)["FAILED"]
    assert failure == (
        "training: the script has made 1024 backward passes without a step of a torch.optim "
        "optimizer"
    )


def test_script_that_only_prints_is_ended_after_a_quarter_of_the_time_limit(check, tmp_path):
    (tmp_path / "train.py").write_text(
        "import time\nwhile True: print('waiting', flush=True); time.sleep(0.05)"
    )
    lines = check("-n1", "--time-limit=0.1", "--", "train.py", status=1)
    assert lines["FAILED"] == [
        "training: the script has made no step of a torch.optim optimizer for 1.5 s"
    ]


def test_script_that_trains_on_is_ended_at_the_time_limit(check, tmp_path):
    write_script(tmp_path)
    code = (tmp_path / "train.py").read_text()
    (tmp_path / "train.py").write_text(code.replace("step < 30 and not stop", "True"))

    def attempt(factor):
        lines = check("-n1", f"--time-limit={0.1 * factor}", "--", "train.py", status=1)
        require_on_time("has made no step" not in lines["log"], "the first step came too late")
        assert lines["FAILED"] == [f"time: the check has not finished within {0.1 * factor:g} min"]

    with_growing_margin(attempt)


def test_model_file_that_never_loads_is_ended_at_the_time_limit(check, tmp_path, preloaded_python):
    (tmp_path / "net.py").write_text("import time\ntime.sleep(3600)")
    lines = check(
        "net.py",
        "--time-limit=0.01",
        "-s",
        f"model.torch.python={preloaded_python}",
        python="",
        status=1,
    )
    assert lines["FAILED"] == ["training: the check has not finished within 0.01 min"]


# Executes its arguments under a seccomp filter that makes landlock_create_ruleset() fail with
# ENOSYS.
WITHOUT_LANDLOCK = """
import ctypes, os, struct, sys
rules = [(0x20, 0, 0, 0), (0x15, 0, 1, 444), (0x06, 0, 0, 0x50026), (0x06, 0, 0, 0x7FFF0000)]
program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in rules))
libc, word = ctypes.CDLL(None), ctypes.c_ulong
assert libc.prctl(38, word(1), word(0), word(0), word(0)) == 0
assert libc.prctl(22, word(2), struct.pack("HP", len(rules), ctypes.addressof(program))) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""


def test_missing_landlock_is_reported_before_the_first_launch(check, tmp_path):
    (tmp_path / "train.py").write_text("raise SystemExit(3)")
    log = check(
        "-n1", "--", "train.py", status=3, wrapper=[sys.executable, "-Sc", WITHOUT_LANDLOCK]
    )["log"]
    assert log.startswith("note      files: Landlock (Linux 5.19) is not available"), log


def test_system_call_that_bypasses_the_redirection_is_denied(check, tmp_path):
    (tmp_path / "kept").write_text("the user's")
    code = """
        import ctypes, os, platform
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.syscall(444, 0, 0, 1) < 2 or platform.machine() != "x86_64":
            raise OSError("no Landlock")
        if libc.syscall(87, b"kept") < 0:  # unlink
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        """
    (tmp_path / "raw.py").write_text(textwrap.dedent(code))
    lines = check("--ranks=1", "--", "raw.py", "argument", status=2)
    if "no Landlock" in lines["FAILED"][0]:
        pytest.skip("this kernel has no Landlock")
    assert "Permission denied" in lines["log"] and "--out {tmp}/out" in lines["log"]
    assert len(lines["note"]) == 1 and "could not show whether a job" in lines["note"][0]


@pytest.mark.parametrize(
    ("options", "status", "expected"),
    [("-u LD_PRELOAD", 3, "exited with status 3"), ("-i", 2, "drops environment variables")],
    ids=["preload", "all"],
)
def test_wrapper_that_drops_variables_is_redirected_or_refused(
    check, tmp_path, options, status, expected
):
    (tmp_path / "wrapper").write_text(f'#!/bin/sh\nexec env {options} "{sys.executable}" "$@"\n')
    (tmp_path / "wrapper").chmod(0o755)
    (tmp_path / "train.py").write_text("open('written', 'w').close()\nraise SystemExit(3)")
    assert (
        expected
        in check("-n1", "--", "train.py", status=status, python=tmp_path / "wrapper")["log"]
    )


def test_python_of_the_path_runs_the_ranks(check, tmp_path, preloaded_python):
    """mpirun puts its own directory first in PATH."""
    (tmp_path / "python3").write_text(f'#!/bin/sh\nexec "{preloaded_python}" "$@"\n')
    (tmp_path / "python3").chmod(0o755)
    (tmp_path / "train.py").write_text(
        "import os, shutil\nraise ValueError(shutil.which('python3'))"
    )
    log = check(
        "-n2",
        "--",
        "train.py",
        status=2,
        python="",
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}"},
    )["log"]
    assert f"ValueError: {tmp_path}/python3" in log

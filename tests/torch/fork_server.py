"""A stand-in for the Python interpreter that saves the import of PyTorch and of Lockstep's package,
which take longer than most tests. Tests of what happens during those imports use the real one.

The client passes its arguments, environment and standard streams to a fork of the server, and exits
with its status. It does not forward signals, so tests of signals use the real interpreter.
"""

import atexit
import contextlib
import ctypes
import fcntl
import gc
import importlib
import marshal
import multiprocessing
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

CLIENT = """
import marshal, os, signal, socket, sys
blocked = list(map(int, signal.pthread_sigmask(signal.SIG_SETMASK, [])))
server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
server.connect(os.path.dirname(__file__) + "/socket")
launcher = [int(os.environ["PMI_FD"])] if "PMI_FD" in os.environ else []
socket.send_fds(server, [marshal.dumps((sys.argv[1:], dict(os.environ), os.getcwd(), blocked))], [0, 1, 2, *launcher])
sys.exit(server.recv(1)[0])
"""


def import_lockstep():
    """Imports the modules that every launch needs, from where the program under test has them."""
    from conftest import PROGRAM

    sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
    for name in "_run.launcher", "_train.frontend", "_loop.optimizer":
        importlib.import_module(f"lockstep.{name}")
    del sys.path[0]


def forget_lockstep_if_needed(script, *arguments):
    """A frozen job launches its own copy of the package, and the reference of `lockstep check` must
    run without the training code."""
    package = sys.modules["lockstep"].__path__[0]
    is_copy = script.endswith("/_launch.py") and os.path.dirname(script) != package
    if is_copy or "check-reference" in arguments:
        for name in [name for name in sys.modules if name.partition(".")[0] == "lockstep"]:
            del sys.modules[name]


def run_script(client):
    request, streams, _, _ = socket.recv_fds(client, 1 << 20, 4)
    sys.argv, environment, directory, blocked = marshal.loads(request)
    if "PMI_FD" in environment:  # MPICH inherits its connection to the launcher
        environment["PMI_FD"] = str(streams.pop())
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    sys.stdout, sys.stderr = (open(number, "w", buffering=1, closefd=False) for number in (1, 2))
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    sys.path[:0] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
    fcntl.fcntl(client, fcntl.F_SETOWN, os.getpid())
    # If the client is killed, SIGIO ends this process.
    fcntl.fcntl(client, fcntl.F_SETFL, os.O_ASYNC)
    # After a fork, the first use rebuilds PyTorch's thread pool, and a second thread that arrives
    # meanwhile aborts.
    torch = sys.modules["torch"]
    torch.set_num_threads(torch.get_num_threads())
    atexit._clear()  # they are the test's, and `lockstep run` calls a script's
    forget_lockstep_if_needed(*sys.argv)
    try:
        if sys.argv[0] == "-c":
            exec(sys.argv.pop(1), {"__name__": "__main__"})
        else:
            runpy.run_path(sys.argv[0], run_name="__main__")
        atexit._run_exitfuncs()
        sys.exit(0)
    except SystemExit as ending:
        if "PMI_FD" in environment:  # MPICH disconnects from the launcher in an exit handler
            ctypes.PyDLL(None).exit(ending.code)
        os._exit(ending.code)
    except Exception:
        traceback.print_exc()


def serve(listener):
    # pytest's hook would examine each module that a fork imports.
    sys.meta_path[:] = [each for each in sys.meta_path if "pytest" not in type(each).__module__]
    gc.disable()
    import torch._dynamo  # noqa: F401  (torch.optim imports it)

    import_lockstep()
    multiprocessing.set_start_method(None, force=True)  # scripts would inherit the server's
    # Without the freeze, garbage collection in each fork would visit, and so copy, all objects of
    # the imported modules.
    gc.freeze()
    gc.enable()
    clients = {}
    listener.settimeout(0.02)
    while multiprocessing.parent_process().is_alive():
        with contextlib.suppress(socket.timeout):
            client, _ = listener.accept()
            if (process := os.fork()) == 0:
                try:
                    run_script(client)
                finally:
                    os._exit(1)
            clients[process] = client
        process, status = os.waitpid(-1, os.WNOHANG) if clients else (0, 0)
        if process:
            code = os.waitstatus_to_exitcode(status)
            with clients.pop(process) as client, contextlib.suppress(ConnectionError):
                client.send(bytes([code if code >= 0 else 128 - code]))


@contextlib.contextmanager
def running(start_method):
    """Yields the client's path. With "fork", the server also has the modules that the test files
    have imported."""
    with (
        tempfile.TemporaryDirectory() as directory,
        socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener,
    ):
        listener.bind(f"{directory}/socket")
        listener.listen()
        client = Path(directory, "python")
        client.write_text(f"#!{sys.executable} -IS{CLIENT}")
        client.chmod(0o700)
        server = multiprocessing.get_context(start_method).Process(target=serve, args=(listener,))
        server.start()
        listener.close()  # if the server dies, its clients then fail instead of waiting
        try:
            yield str(client)
        finally:
            server.kill()
            server.join()


@contextlib.contextmanager
def preloading(library, *modules):
    """Runs a fork server like running(), with a preloaded library. A fork cannot preload a library,
    so this server is a new process that imports `modules`."""
    code = f"import gc; gc.disable()\nimport fork_server, sys, {', '.join(modules)}\n"
    code += (
        "with fork_server.running('fork') as python: print(python, flush=True); "
        "sys.stdin.readline()"
    )
    options = dict(
        cwd=os.path.dirname(__file__), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    with subprocess.Popen(
        [sys.executable, "-c", code], env={**os.environ, "LD_PRELOAD": library}, **options
    ) as server:
        try:
            yield server.stdout.readline().strip()
        finally:
            # Closing the pipe is not enough, because a later fork server has inherited it.
            server.stdin.write("\n")

"""The script with which the `lockstep` executable replaces itself: _launch.py PROGRAM COMMAND
[ARGUMENT...].

Any Python 3 must be able to parse this file, so that an old one gets a clear error.
"""

import contextlib
import ctypes
import importlib.util
import json
import os
import shlex
import signal
import subprocess
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from lockstep._run.startup.early import Early


def is_rank_zero() -> bool:
    """Returns whether the launcher's variables name this process rank 0, or are not set."""
    ranks = [
        os.environ.get(name)
        for name in ("OMPI_COMM_WORLD_RANK", "PMIX_RANK", "PMI_RANK", "SLURM_PROCID")
    ]
    return next(filter(None, ranks), "0") == "0"


def has_several_hosts() -> bool:
    """Returns whether the launcher's variables say that some ranks run on another host."""
    counts = (
        ("OMPI_COMM_WORLD_LOCAL_SIZE", "OMPI_COMM_WORLD_SIZE"),
        ("MPI_LOCALNRANKS", "PMI_SIZE"),
        ("LOCAL_WORLD_SIZE", "WORLD_SIZE"),
    )
    return any(here in os.environ and os.environ[here] != os.getenv(job) for here, job in counts)


def record_failure(directory: str, failure: "dict[str, object]") -> None:
    """Adds the failure to the outcome in a run directory, if its launch is still starting."""
    import runpy

    # This Python may be too old to import the package.
    names = runpy.run_path(os.path.join(os.path.dirname(__file__), "_base", "run_files.py"))
    path = os.path.join(directory, names["OUTCOME_FILE"])
    with open(path) as file:
        outcome = json.load(file)
    if (outcome["status"], outcome["launch"]) == ("running", "starting"):
        with open(path, "r+") as file:  # in place, which needs no free space
            file.write(json.dumps({**outcome, **failure}, indent=2) + "\n")
            file.truncate()


def reject(problem: str, hint: str, status: int = 2) -> None:
    """Prints an error of the start, records it for the launcher and the run, and exits."""
    kind, status = ("communication error", 4) if status == 4 else ("config error", 2)
    if not is_rank_zero():
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        time.sleep(4)  # if rank 0 has the same problem, the launcher ends this rank first
    where = " [on %s]" % os.uname().nodename if has_several_hosts() or not is_rank_zero() else ""
    sys.stderr.write("\nlockstep: %s%s: %s\n  hint: %s\n" % (kind, where, problem, hint))
    failure = {
        "status": "failed",
        "exit_code": status,
        "reason": "%s%s: %s" % (kind, where, problem),
        "error": problem,
        "hint": hint,
    }
    # This writes the same files as cli/dispatch.cpp. The library cannot do it, because it may be
    # what has failed to load.
    with contextlib.suppress(KeyError, OSError):
        with open(os.environ["LOCKSTEP_ERROR_FILE"], "x") as file:
            json.dump(failure, file)
    with contextlib.suppress(KeyError, OSError, ValueError):
        record_failure(os.environ["LOCKSTEP_STARTING_RUN"], failure)
    sys.exit(status)


def try_other_interpreters(interpreters: str) -> None:
    """Restarts this script with the first interpreter that has PyTorch, and returns if none has.

    `interpreters` has one path per line, from cli/installation.cpp.
    """
    probe = (
        "import importlib.util, sys; sys.exit(sys.hexversion < 0x03090000 or not "
        "importlib.util.find_spec('torch'))"
    )
    for python in interpreters.splitlines():
        if subprocess.call([python, "-c", probe], stdin=subprocess.DEVNULL) == 0:
            if is_rank_zero():
                note = "lockstep: using '%s', because '%s' has no usable PyTorch\n" % (
                    python,
                    sys.executable,
                )
                os.write(2, os.fsencode(note))
            os.execv(python, [python] + sys.argv)


def require_python(setting: str) -> None:
    """Restarts with another interpreter if this one is too old or lacks PyTorch, and exits if it is
    too old and there is no other. `setting` is for the hint."""
    others = os.environ.pop("LOCKSTEP_OTHER_PYTHONS", "")
    is_old = sys.hexversion < 0x03090000
    if is_old or not importlib.util.find_spec("torch"):
        try_other_interpreters(others)
    if is_old:
        hint = (
            "install a newer Python with PyTorch, or set %s to an interpreter that has it" % setting
        )
        reject("'%s' is older than Python 3.9" % sys.executable, hint)


def require_torch(setting: str) -> None:
    """Imports PyTorch, or exits if it is missing or too old.

    Call it before liblockstep is loaded, so that PyTorch gets its own NCCL, cuDNN and OpenMP.
    """
    other = "set %s to an interpreter that has it" % setting
    hint = "install it with `%s -m pip install --upgrade torch`, or %s" % (
        shlex.quote(sys.executable),
        other,
    )
    try:
        import torch
    except (ImportError, OSError) as error:
        reject(
            "'%s' cannot import PyTorch: %s" % (sys.executable, error),
            "activate its environment, " + hint,
        )
    if not hasattr(torch.Tensor, "register_post_accumulate_grad_hook"):
        reject(
            "PyTorch 2.1 or newer is needed, but '%s' has %s" % (sys.executable, torch.__version__),
            hint,
        )


def limit_threads() -> None:
    """Sets a default for OMP_NUM_THREADS, as torchrun does. PyTorch and NumPy read it on import."""
    local_ranks = (
        os.environ.get("OMPI_COMM_WORLD_LOCAL_SIZE") or os.environ.get("MPI_LOCALNRANKS") or "1"
    )
    threads = os.environ.get("SLURM_CPUS_PER_TASK") or ("1" if local_ranks != "1" else "")
    if os.environ.get("SLURM_GPUS_ON_NODE", "0") not in ("0", "1"):
        # With several GPUs per node, the CPUs are for DataLoader workers, which inherit the
        # variable.
        threads = "1"
    if threads:
        os.environ.setdefault("OMP_NUM_THREADS", threads)


def preload_redirection(library: str) -> None:
    """Restarts this script with the library that redirects file output in LD_PRELOAD, unless it is
    loaded. A wrapper around Python may have dropped it."""
    if " " in library or ":" in library:  # these characters separate the entries of LD_PRELOAD
        library = os.path.realpath(library)
    others = os.environ.get("LD_PRELOAD", "")
    if library in others or hasattr(ctypes.CDLL(None), "lockstep_redirect_start"):
        return
    os.environ["LD_PRELOAD"] = library + ":" + others
    flags = vars(subprocess)["_args_from_interpreter_flags"]()  # as multiprocessing does
    os.execv(sys.executable, [sys.executable] + flags + sys.argv)


def preload_for_study(library: str) -> None:
    """Creates this rank's temporary directory for a trial of a study, and preloads the library
    through a link in it, because the path of the installation may have blanks."""
    import tempfile

    variable = "LOCKSTEP_CHECK_NODE_DIRECTORY"  # _run/startup/trial.py removes the directory
    if variable not in os.environ:
        os.environ[variable] = directory = os.path.realpath(tempfile.mkdtemp(prefix="lockstep-"))
        os.symlink(library, directory + "/liblockstep_redirect.so")
        preload_redirection(directory + "/liblockstep_redirect.so")


def enter_trial(command: str) -> str:
    """In a trial of `lockstep check`, redirects the file output and returns the trial's directory.
    Otherwise it returns an empty string."""
    directory = os.environ.get("LOCKSTEP_CHECK_DIRECTORY")
    if directory:
        preload_redirection(directory + "/liblockstep_redirect.so")
    elif directory is None and command in ("check", "check-script", "check-reference"):
        problem = (
            "output cannot be redirected, because the wrapper around Python drops environment "
            "variables"
        )
        reject(problem, "use the interpreter itself, or run `lockstep check` inside its container")
    return directory or ""


def run_script(early: "Early") -> None:
    """Runs this rank of `lockstep run`, or the agent that starts this host's ranks, and exits."""
    if early.options.agent:
        from lockstep._run.hosts.agent import Agent

        Agent(early.options).run()
    early.end_import()
    from lockstep._run.launcher import Launcher

    sys.exit(Launcher(early).run())


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # KeyboardInterrupt cannot pass through C++
    runs_script = sys.argv[2] == "run"
    checks_script = sys.argv[2] == "check-script"
    check_directory = enter_trial(sys.argv[2])
    if runs_script:
        limit_threads()
    elif not (is_rank_zero() and os.isatty(2)):
        os.environ.setdefault("HF_HUB_DISABLE_PROGRESS_BARS", "1")
    package = os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [os.path.dirname(package)] + [
        entry for entry in sys.path if entry != os.path.realpath(package)
    ]
    has_python_option = sys.argv[2] in ("run", "check-script", "bench-training")
    setting = "--python" if has_python_option else "model.torch.python"
    require_python(setting)

    # This import preloads the C++ runtime of a conda build.
    from lockstep._base.library import LockstepError, set_command

    set_command(sys.argv[2])
    try:
        if runs_script:
            from lockstep._run.options import Options
            from lockstep._run.startup.early import Early

            options = Options.parse(sys.argv[3], sys.argv[4:])
            if options.is_trial:
                preload_for_study(options.redirect_library)
            early = Early(options)
        require_torch(setting)
        if check_directory:
            from lockstep._run.check.confinement import confine

            confine(check_directory)
        if runs_script:
            run_script(early)
        if checks_script:
            from lockstep._run.check.verdict import check_script

            sys.exit(check_script(sys.argv[3], sys.argv[4:]))
        if sys.argv[2] == "bench-training":
            from lockstep._run.bench.command import bench_training

            sys.exit(bench_training(sys.argv[3]))
        if sys.argv[2] == "check-reference":
            from lockstep._reference import comparison

            sys.exit(comparison.main(sys.argv[3]))
        from lockstep._train.frontend import run_command

        sys.exit(run_command(sys.argv[1:]))
    except LockstepError as error:
        reject(error.message, error.hint, error.status)


if __name__ == "__main__":
    main()

"""`lockstep run` gives unchanged scripts the results that they have under torchrun."""

import importlib
import importlib.util
import sys

import pytest
import torch
from conftest import DEVICE, launch
from scripted import DDP_SCRIPT, SCRIPTS

HAS_BACKEND = hasattr(torch.distributed.Backend, "_ensure_backend_registered")
FRAMEWORKS = {
    "lightning": "lightning",
    "accelerate": "accelerate",
    "trainer": "transformers.trainer",
}
for module in FRAMEWORKS.values():  # for the fork server
    if importlib.util.find_spec(module.partition(".")[0]):
        importlib.import_module(module)


def assert_as_under_torchrun(scripts, script, *arguments, ranks, env=None, torchrun_env=None):
    """Two ranks add in only one order. More ranks differ by rounding."""
    env = env or {"CUDA_VISIBLE_DEVICES": "-1"}  # a script for CPUs would use a GPU that it sees
    theirs = {**env, **(torchrun_env or {})}
    scripts.torchrun(SCRIPTS / script, "theirs", *arguments, ranks=ranks, env=theirs)
    scripts.run(SCRIPTS / script, "ours", *arguments, ranks=ranks, env=env)
    tolerance = 0 if ranks == 2 else 1e-5
    torch.testing.assert_close(
        *(scripts.saved(name, ranks) for name in ("ours", "theirs")), rtol=tolerance, atol=tolerance
    )


@pytest.mark.basic
@pytest.mark.parametrize("ranks", [2, 4])
def test_ddp_equals_torchrun(scripts, ranks):
    assert_as_under_torchrun(
        scripts, "parallel.py", "environment", "ddp", "ddp_with_uneven_inputs", "zero", ranks=ranks
    )
    assert not scripts.warnings()
    assert (
        "CPU collectives use Lockstep's backend" if HAS_BACKEND else "does not accept backends"
    ) in scripts.log
    assert scripts.log.count("served by LockstepBackend") == (ranks if HAS_BACKEND else 0)


@pytest.mark.parametrize("ranks", [2, 3, 4])
def test_collectives_and_sharded_models_equal_torchrun(scripts, ranks):
    scenarios = ["reductions", "movements", "fsdp2"] + ["hsdp"] * (ranks != 3)
    scenarios += ["ddp_with_sparse_gradients", "ddp_with_own_hook"]
    assert_as_under_torchrun(scripts, "parallel.py", *scenarios, ranks=ranks)
    assert not scripts.warnings()


@pytest.mark.parametrize("ranks", [2, 4])
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_framework_equals_torchrun(scripts, framework, ranks):
    pytest.importorskip(FRAMEWORKS[framework])
    # Without this variable, torchrun's CPU ranks of Accelerate would train alone.
    assert_as_under_torchrun(
        scripts,
        "frameworks.py",
        framework,
        ranks=ranks,
        torchrun_env={"ACCELERATE_USE_CPU": "true"},
    )
    first, *others = (each["weights"] for each in scripts.saved("ours", ranks))
    torch.testing.assert_close(others, [first] * len(others), rtol=0, atol=0)
    assert not scripts.warnings()


@pytest.mark.skipif(DEVICE != "cuda", reason="needs a GPU")
def test_ddp_fsdp2_and_compression_over_nccl(scripts):
    nccl = {"BACKEND": "nccl"}
    assert_as_under_torchrun(scripts, "parallel.py", "ddp", "sharded_weights", ranks=2, env=nccl)
    assert "served by ProcessGroupNCCL" in scripts.log and not scripts.warnings()
    lossless = ["--set", "compress.name=topk", "--set", "compress.topk.density=1"]
    scripts.run(*lossless, SCRIPTS / "parallel.py", "compressed", "ddp", ranks=2, env=nccl)
    torch.testing.assert_close(
        *(scripts.saved(name, 2)[0]["ddp"] for name in ("compressed", "theirs"))
    )
    assert "of the bytes" in scripts.log


def test_gloo_serves_on_request(scripts):
    scripts.run("--cpu-backend", "gloo", SCRIPTS / "parallel.py", "ours", "ddp", ranks=2)
    assert "CPU collectives use Gloo" in scripts.log and "LockstepBackend" not in scripts.log


@pytest.mark.basic
def test_run_directory_has_logs_steps_and_outcome(scripts):
    scripts.write(DDP_SCRIPT, "print('hello from', rank, sys.argv[1:])", "while True: step()")
    scripts.run("--steps", "5", "train.py", "--steps", "9", "--help", ranks=3)
    assert (
        "hello from 2 ['--steps', '9', '--help']" in (scripts.path / "run/rank-2.log").read_text()
    )
    assert [each["step"] for each in scripts.read("metrics.jsonl") if each["event"] == "step"] == [
        1,
        2,
        3,
        4,
        5,
    ]
    outcome, summary = scripts.read("outcome.json"), scripts.read("summary.json")
    assert (outcome["status"], outcome["exit_code"], outcome["step"]) == ("done", 0, 5)
    assert (summary["steps"], summary["ranks"]) == (5, 3)


def test_module_runs_without_a_launcher_and_with_exit_handlers(scripts):
    (scripts.path / "project").mkdir()
    (scripts.path / "project/sibling.py").write_text("value = 7")
    handler = (
        "atexit.register(lambda: print('at exit', sibling.value, sys.argv[1:], "
        "dist.get_world_size(), step() > 0))"
    )
    (scripts.path / "project/main.py").write_text(
        f"{DDP_SCRIPT}\nimport atexit\nfrom . import sibling\n{handler}"
    )
    assert "at exit 7 ['-m', 'x'] 1 True" in scripts.run("-m", "project.main", "-m", "x")


def test_script_with_its_own_port_serves_its_own_store(scripts):
    scripts.write(
        """
        import socket, lockstep, torch.distributed as dist
        lockstep.init()
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        port = lockstep.broadcast_object(port)  # after it is closed, because another rank binds it
        rank = 1 - lockstep.rank()
        dist.init_process_group("gloo", init_method=f"tcp://127.0.0.1:{port}", rank=rank, world_size=2)
        dist.broadcast_object_list(found := [lockstep.rank()], src=0)
        print("the first rank is", found)
        """
    )
    assert scripts.run(ranks=2).count("the first rank is [1]") == 2


@pytest.mark.parametrize("start", ["spawn(work)", "start_processes(fn=work, start_method='fork')"])
def test_workers_with_their_own_port_serve_their_own_store(scripts, start):
    scripts.write(
        f"""
        import datetime, os, socket, torch.distributed as dist, torch.multiprocessing as mp
        def work(rank):
            dist.init_process_group("gloo", rank=rank, world_size=1, timeout=datetime.timedelta(seconds=900))
            print("the worker has a group")
        if __name__ == "__main__":
            with socket.create_server(("127.0.0.1", 0)) as free:
                os.environ["MASTER_PORT"] = str(free.getsockname()[1])
            mp.{start}
        """
    )
    assert "the worker has a group" in scripts.run() and not scripts.warnings()


@pytest.mark.skipif(not HAS_BACKEND, reason="needs Lockstep's backend")
def test_thread_of_the_backend_ends_before_the_interpreter(scripts):
    # The callback keeps that thread inside PyTorch, as a busy machine may. The fork server would
    # not finalise Python.
    scripts.python = sys.executable
    scripts.write(
        """
        import time, torch, torch.distributed as dist
        def compute(_):
            until = time.monotonic() + 2
            while time.monotonic() < until:
                torch.ones(9).sum()
            print("completed")
        dist.init_process_group("gloo")
        time.sleep(dist.get_rank() / 2)
        future = dist.all_reduce(torch.ones(1), async_op=True).get_future()
        if dist.get_rank() == 0:
            future.add_done_callback(compute)
        """
    )
    assert "completed" in scripts.run(ranks=2)


@pytest.mark.parametrize(
    "version, build, device, expected",
    [
        ("2.6.0", "cuda", "/dev/nvidiactl", "TORCH_NCCL_TRACE_BUFFER_SIZE=2000"),
        ("2.10.0", "xpu", "/dev/dri/renderD128", "TORCH_FR_BUFFER_SIZE=2000"),
        ("2.10.0", "cuda", "/dev/dri/renderD128", "ACCELERATE_USE_CPU=true"),
        ("2.10.0", "none", "/dev/nvidiactl", "ACCELERATE_USE_CPU=true"),
    ],
)
def test_accelerator_counts_only_if_pytorch_is_built_for_it(
    scripts, version, build, device, expected
):
    scripts.write(
        f"""
        import os, types, torch
        from unittest.mock import patch
        from lockstep._run.distributed import rendezvous
        torch.__version__ = type(torch.__version__)("{version}")
        torch.version = types.SimpleNamespace({build}="1")
        with patch.dict(os.environ, clear=True), patch("os.path.exists", "{device}".__eq__):
            rendezvous._prepare_devices(types.SimpleNamespace(accelerator=True))
            print("set:", *(f"{{name}}={{value}}" for name, value in os.environ.items() if "ASYNC" not in name))
        """
    )
    assert f"set: {expected}\n" in scripts.run()


def test_accelerate_keeps_deepspeed_on_cpus(scripts):
    pytest.importorskip("accelerate")
    scripts.write(
        """
        import os
        from unittest.mock import Mock
        from accelerate.state import AcceleratorState
        os.environ["ACCELERATE_USE_DEEPSPEED"] = "true"  # as Accelerator does for a plugin
        os.environ.pop("LOCAL_RANK")  # it would import DeepSpeed
        state = AcceleratorState(dynamo_plugin=Mock(), deepspeed_plugin=Mock(), _from_accelerator=True)
        print("uses", state.distributed_type.value)
        """
    )
    assert "uses DEEPSPEED" in scripts.run()


def test_store_starts_if_its_default_server_refuses_a_socket(scripts):
    scripts.write(
        """
        from lockstep._run.distributed import rendezvous
        def refuse(*arguments, use_libuv=True, real=rendezvous.TCPStore, **options):
            if use_libuv and "master_listen_fd" in options:
                raise NotImplementedError("as in PyTorch 2.4 to 2.7")
            return real(*arguments, use_libuv=False, **options)
        rendezvous.TCPStore = refuse
        listener = rendezvous._listen(everywhere=False)
        port = listener.getsockname()[1]
        served = rendezvous.Rendezvous("127.0.0.1", port, rendezvous._start_server("127.0.0.1", port, listener))
        with served.connection() as store:
            print("sum", store.add("key", 7))
        """
    )
    assert "sum 7" in scripts.run()


@pytest.mark.basic
def test_store_is_read_while_holding_the_gil(tmp_path):
    script = """if True:
        import os
        from lockstep._run.distributed.rendezvous import PrefixStore, TCPStore, peek
        store = PrefixStore("p", TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False))
        print(peek(store, "key"), store.set("key", "[7]") or peek(store, "key"), peek(store, "key"), flush=True)
        os._exit(0)  # the debug allocator rejects how PyTorch 2.4 frees its own types
    """
    assert "None [7] [7]" in launch(
        [sys.executable, "-c", script], tmp_path, env={"PYTHONMALLOC": "debug"}
    )


def test_one_step_is_counted_for_several_and_nested_optimizers(scripts):
    scripts.write(
        """
        import torch
        class Logged(torch.optim.SGD):
            def step(self):
                super().step()
        weights = [torch.nn.Parameter(torch.ones(1)) for _ in range(3)]
        optimizers = [torch.optim.SGD(weights[:1], lr=1), Logged(weights[1:2], lr=1), torch.optim.Adam(weights[2:])]
        for _ in range(6):
            for each in optimizers[1], optimizers[0], optimizers[2]:
                each.step()
        """
    )
    scripts.run()
    assert scripts.read("outcome.json")["step"] == 6


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["missing.py"], "the script 'missing.py' does not exist"),
        (["torchrun", "train.py"], "'torchrun' is not a script"),
        (["--set", "rate.peak=1", "train.py"], "does not apply to your own training loop"),
        (["--set", "compres.name=auto", "train.py"], "did you mean 'compress.name=auto'?"),
        (["--set", "sync.name=gossip", "train.py"], "use `lockstep train` with a model file"),
        (["--set", "sync={name: diloco, diloco: {delay: 1}}", "train.py"], "sync.diloco.delay"),
        (["--set", "compress.name=powersdg", "train.py"], "powersgd"),
        (["--processes=2", "train.py"], "has no option '--processes'"),
        (["--steps", "0", "train.py"], "at least 1"),
        (["--run-dir", "train.py/run", "train.py"], "train.py/run"),
    ],
)
def test_bad_command_line_is_a_config_error(scripts, arguments, message):
    scripts.write("print('started')")
    assert message in scripts.run(*arguments, status=2) and "started" not in scripts.log

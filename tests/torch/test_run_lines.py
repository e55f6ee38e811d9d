"""The verdict names the user's slow line and costly settings. Slow lines sleep, ever longer if the
machine is busy."""

import sys

import pytest
from conftest import with_growing_margin
from scripted import DDP_SCRIPT, require_step_within
from test_run_diagnosis import FRAMEWORKS, VIRTUAL


def first_line(verdict, directory):
    """Returns the file and the source text of the first line that `verdict` names."""
    assert verdict["lines"], verdict
    line = verdict["lines"][0]
    return line["file"], (directory / line["file"]).read_text().splitlines()[
        line["line"] - 1
    ].strip()


def run_within(scripts, step_ms):
    (scripts.path / "run/metrics.jsonl").unlink(missing_ok=True)
    scripts.run(ranks=2)
    require_step_within(scripts.path / "run", step_ms)


@pytest.mark.basic
def test_a_loader_of_the_scripts_own_is_named_with_its_time(scripts, lockstep):
    def attempt(factor):
        scripts.write(
            DDP_SCRIPT,
            f"""
            def get_batch():
                time.sleep({0.1 * factor})
            for _ in range(25):
                get_batch()
                step()
            """,
        )
        run_within(scripts, 1.25 * 100 * factor)
        summary = scripts.read("summary.json")
        verdict = summary["verdict"]
        assert verdict["cause"] == "other" and first_line(verdict, scripts.path) == (
            "train.py",
            f"time.sleep({0.1 * factor})",
        )
        assert verdict["lines"][0]["ms"] == pytest.approx(100 * factor, rel=0.25)
        return (
            f"train.py:{verdict['lines'][0]['line']} in get_batch(), "
            f"{verdict['lines'][0]['ms']:.1f} ms per step"
        )

    expected = with_growing_margin(attempt)
    for text in (
        scripts.log,
        lockstep("watch", "run"),
        lockstep("report", "run"),
        (scripts.path / "run/report.html").read_text(),
    ):
        assert expected in " ".join(text.split())


def test_a_line_that_holds_the_gil_on_one_rank_outweighs_one_that_is_sampled_more_often(scripts):
    def attempt(factor):
        scripts.write(
            DDP_SCRIPT,
            f"""
            import ctypes
            for index in range(20):
                step()
                if rank == 1 and index % 3 == 0:
                    ctypes.PyDLL(None).usleep({300_000 * factor})
                if rank == 1:
                    time.sleep({0.03 * factor})
            """,
        )
        run_within(scripts, 1.25 * 135 * factor)
        verdict = scripts.read("summary.json")["verdict"]
        assert (verdict["cause"], verdict["rank"]) == ("slow_rank", 1) and "usleep" in first_line(
            verdict, scripts.path
        )[1]

    with_growing_margin(attempt)


SLOW_PARTS = {
    "data": """
        class Slow(torch.utils.data.Subset):
            def __getitem__(self, index):
                time.sleep(SECONDS / 16)
                return self.dataset[index]
            def __getitems__(self, indices):
                return [self[each] for each in indices]
        fast = dataset
        dataset = lambda split: Slow(fast(split), range(len(fast(split))))
        """,
    "other": """
        def loss(net, batch):
            time.sleep(SECONDS)
            return torch.nn.functional.cross_entropy(net(batch[0]), batch[1])
        """,
}


@pytest.mark.parametrize("cause", SLOW_PARTS)
def test_a_model_file_gets_the_same_verdict(project, cause):
    def attempt(factor):
        project.write(
            f"import time\nSECONDS = {0.08 * factor}\ntorch.autograd.set_detect_anomaly(True)",
            SLOW_PARTS[cause],
        )
        verdict = project.train(
            "train.steps=20", "model.torch.workers=0", "eval.split=none", run=f"run{factor}"
        )["verdict"]
        require_step_within(project.path / f"run{factor}", 1.5 * 80 * factor)
        file, text = first_line(verdict, project.path)
        assert (verdict["cause"], file) == (cause, "net.py") and text.startswith(
            "time.sleep(SECONDS"
        )
        assert (
            "Slowest line" in project.log
            and "Costly settings: autograd's anomaly detection" in project.log
        )

    with_growing_margin(attempt)


def test_costly_settings_are_observations_without_a_gain(scripts, lockstep):
    """The clock advances only in the forward pass, so there is no other cause."""
    scripts.write(
        """
        import torch
        from lockstep._run.timing import timeline
        passes = []
        timeline.perf_counter = lambda: len(passes) / 100
        net = torch.nn.Linear(4, 1).double()
        net.register_forward_hook(lambda *_: passes.append(1))
        optimizer = torch.optim.SGD(net.parameters(), 0.1)
        for _ in range(15):
            with torch.autograd.set_detect_anomaly(True):
                net(torch.ones(4).double()).backward()
            optimizer.step()
        """
    )
    scripts.run()
    verdict = scripts.read("summary.json")["verdict"]
    assert (verdict["cause"], verdict["gain"], len(verdict["observations"])) == (
        "settings",
        None,
        2,
    )
    for text in scripts.log, lockstep("watch", "run"), lockstep("report", "run"):
        assert "anomaly" in text and "float64" in text and "gain" not in text


@pytest.mark.parametrize("measure", ["on", "off"])
def test_the_sampler_keeps_no_tensor_alive_and_can_be_turned_off(scripts, measure):
    scripts.write(
        DDP_SCRIPT,
        f"""
        import gc, threading, weakref
        def holding():
            tensor = torch.ones(1)
            time.sleep(0.2)
            return weakref.ref(tensor)
        for _ in range(4):
            step()
        assert any(each.name == "lockstep lines" for each in threading.enumerate()) == {measure == "on"}
        gc.disable()
        reference = holding()
        for _ in range(600):
            if reference() is not None:
                time.sleep(0.1)
        assert reference() is None
        """,
    )
    scripts.run("--measure", measure)


def test_no_collection_starts_while_the_frames_of_another_thread_are_walked(scripts):
    """In Python 3.11, the finalizers of a garbage collection can let the other thread leave the
    frame that is being created."""
    scripts.write("""
        import gc, sys, threading, time, torch
        weight = torch.nn.Parameter(torch.zeros(1))
        optimizer = torch.optim.SGD([weight], 0.1)
        walkers = set()

        def notice(phase, info):
            if (caller := sys._getframe().f_back) and caller.f_code.co_name in ("_stack_of", "walk_stack"):
                walkers.add(threading.current_thread().name)

        def step(depth):
            if depth:
                return step(depth - 1)
            optimizer.step()
            time.sleep(0.02)

        gc.freeze()
        gc.callbacks.append(notice)
        gc.set_threshold(10)
        for _ in range(100):
            step(50)
        print("collected in", walkers - {"MainThread"} if sys.version_info < (3, 12) else set())
    """)
    assert "collected in set()" in scripts.run()


@pytest.mark.parametrize("cpus", [2, 8])
def test_more_workers_than_a_job_has_cpus_for_need_cpus_per_rank(scripts, cpus):
    scripts.write(VIRTUAL, "load_ms = 50", FRAMEWORKS["ddp"])
    scripts.run(
        env={"SLURM_JOB_ID": "7", "SLURM_CPUS_PER_TASK": str(cpus), "SLURM_JOB_CPUS_PER_NODE": "8"}
    )
    assert "num_workers of the DataLoader from 0 to 2" in scripts.log
    assert ("--cpus-per-rank 3" in scripts.log) == (cpus == 2)


def test_the_work_of_lockstep_after_an_update_is_no_line_of_the_script(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        from lockstep._run.supervision.drift import Drift
        Drift.after_step = lambda *_: __import__("threading").Event().wait(0.04)
        Drift.after_step.__code__ = Drift.after_step.__code__.replace(co_filename=torch.__file__)
        for _ in range(25):
            time.sleep(0.06)
            step()
        """,
    )
    scripts.run(ranks=2)
    lines = scripts.read("summary.json")["verdict"]["lines"]
    source = (scripts.path / "train.py").read_text().splitlines()
    named = [source[each["line"] - 1].strip() for each in lines]
    assert "time.sleep(0.06)" in named and "optimizer.step()" not in named


@pytest.mark.skipif(sys.version_info < (3, 11), reason="Python knows no columns")
def test_a_hang_report_quotes_only_the_running_statement(scripts):
    scripts.write(
        """
        import sys
        from lockstep._base.messages import running_statement
        def quote(*_): return running_statement(sys._getframe(1))
        first = "é;"; second = quote(); third = 3
        assert second == "second = quote()", second
        whole = [quote(";"),
                 2]
        assert whole[0] == 'whole = [quote(";"),', whole
        """
    )
    scripts.run()

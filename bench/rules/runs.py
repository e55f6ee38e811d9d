"""Trains configs/shakespeare_char_gpt.yaml, and keeps each result under the hash of
its settings."""

import dataclasses
import hashlib
import json
import os
import pathlib
import shutil
import subprocess
from collections.abc import Sequence
from typing import Any, Optional

ROOT = pathlib.Path(__file__).resolve().parents[2]
RANKS = 4
DIVERGED = 7  # exit code
# Periodic evaluations, checkpoints and samples of the compression error would add uncompressed
# traffic.
COMMON = """device=cpu device.cpu.threads=1 eval.every_steps=0 checkpoint.every_minutes=0
    checkpoint.best=false compress.sample_every=0""".split()
MPI = {
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    "OMPI_MCA_rmaps_base_oversubscribe": "1",
    "OMPI_MCA_mpi_yield_when_idle": "1",
}


@dataclasses.dataclass(frozen=True)
class Runs:
    """Starts runs and caches their results in `folder`. Another program or dataset needs another
    folder."""

    program: pathlib.Path
    data: pathlib.Path
    folder: pathlib.Path
    cached_only: bool = False
    ranks: int = RANKS

    def get(self, settings: Sequence[str], link: Sequence[str] = ()) -> Optional[dict[str, Any]]:
        """The summary and the log of a run, or None if it is not cached and may not run.

        `link` holds options of slow_link.sh.
        """
        key = " ".join([*link, *sorted(settings)])
        file = self.folder / f"{hashlib.sha256(key.encode()).hexdigest()[:12]}.json"
        if not file.exists():
            if self.cached_only:
                return None
            self.folder.mkdir(parents=True, exist_ok=True)
            file.write_text(
                json.dumps({"key": key, **self.train(file.with_suffix(""), settings, link)})
            )
        return dict(json.loads(file.read_text()))

    def train(
        self, directory: pathlib.Path, settings: Sequence[str], link: Sequence[str]
    ) -> dict[str, Any]:
        shutil.rmtree(directory, ignore_errors=True)
        command = [str(ROOT / "tests/cluster/slow_link.sh"), *link, "--"] if link else []
        command += [
            "mpirun",
            "-n",
            str(self.ranks),
            "--bind-to",
            "none",
            str(self.program),
            "train",
        ]
        command += [str(ROOT / "configs/shakespeare_char_gpt.yaml"), "--run-dir", str(directory)]
        for setting in [f"data.files={self.data}", *COMMON, *settings]:
            command += ["--set", setting]
        log = directory.with_suffix(".log")
        with log.open("wb") as output:
            ended = subprocess.run(
                command,
                env=os.environ | MPI,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        if ended.returncode not in (0, DIVERGED):
            raise RuntimeError(f"exit code {ended.returncode}; see {log}")
        result = {
            "summary": json.loads((directory / "summary.json").read_text())
            if ended.returncode == 0
            else None,
            "events": [
                json.loads(line) for line in (directory / "metrics.jsonl").read_text().splitlines()
            ],
        }
        shutil.rmtree(directory)
        return result

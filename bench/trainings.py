"""What the studies of this folder share: how they start trainings, and how they read what these
log."""

import json
import os
import pathlib
from typing import Any


def sets(settings: list[str]) -> list[str]:
    """Returns the command-line options for these settings."""
    return [word for setting in settings for word in ("--set", setting)]


def lines_of(run: pathlib.Path, event: str) -> list[dict[str, Any]]:
    """Returns a run's logged events of one kind. It skips the last line if that is half written."""
    log = run / "metrics.jsonl"
    whole = log.read_text().split("\n")[:-1] if log.exists() else []
    return [line for line in map(json.loads, whole) if line["event"] == event]


def share_cores() -> None:
    """Lets mpirun start more ranks than there are cores, also as root."""
    os.environ.update(
        OMPI_ALLOW_RUN_AS_ROOT="1",
        OMPI_ALLOW_RUN_AS_ROOT_CONFIRM="1",
        OMPI_MCA_rmaps_base_oversubscribe="1",
        OMPI_MCA_mpi_yield_when_idle="1",
    )

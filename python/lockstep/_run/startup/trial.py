"""Prepares a launch of a study that trains a script: its seeds, and a private view of the files."""

from __future__ import annotations

import contextlib
import importlib
import multiprocessing.util
import os
import random
import shutil

import torch

from ..._base.group import Place
from ..check import confinement


def begin(seed: int, place: Place, run_directory: str) -> None:
    """Call it after MPI has started, whose session files must not be redirected."""
    for layer in "upper", "hidden":
        os.makedirs(f"{run_directory}/trial/{layer}", exist_ok=True)
    os.environ[confinement.DIRECTORY_VARIABLE] = os.path.realpath(run_directory)
    of_node = os.environ[confinement.NODE_VARIABLE]
    # Unlike an exit handler, this finalizer does not run in the script's forked workers.
    multiprocessing.util.Finalize(None, shutil.rmtree, (of_node, True), exitpriority=-1000)
    confinement.redirect()
    # The ranks get different seeds, because an unseeded script relies on that to sample its data.
    own = (seed * place.size + place.rank) % 2**32
    random.seed(own)
    torch.manual_seed(own)
    with contextlib.suppress(ImportError):
        importlib.import_module("numpy").random.seed(own)

"""Data-parallel training of PyTorch models over MPI."""

from ._library import LockstepError

__all__ = ["LockstepError"]

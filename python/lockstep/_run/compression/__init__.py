"""Compresses the gradients of a script. average.py has the owner of each exchange."""

# Pickles of earlier releases name the function here.
from .fsdp import compress_replicas as compress_replicas

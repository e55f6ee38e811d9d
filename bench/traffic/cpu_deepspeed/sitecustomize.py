"""Starts DeepSpeed's communication in each rank of trainers.py, with or without Lockstep.

Accelerate does that only on accelerators, so DeepSpeed would take a CPU rank for a job of one.
"""

import os
import sys

if "LOCAL_RANK" in os.environ and not os.environ.get("HAS_STARTED_DEEPSPEED"):
    os.environ["HAS_STARTED_DEEPSPEED"] = "1"  # a subprocess of the rank is no rank
    import deepspeed.comm.torch

    # Emulated hosts share no memory. The attribute deepspeed.comm.torch is PyTorch itself.
    vars(sys.modules["deepspeed.comm.torch"])["build_shm_op"] = lambda: None
    deepspeed.init_distributed("gloo")

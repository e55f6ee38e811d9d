"""Finds out whether PyTorch can use an accelerator of this node.

Asking PyTorch would initialise CUDA before the script can set CUDA_VISIBLE_DEVICES. So this module
matches the drivers' device files with the installed software.
"""

from __future__ import annotations

import os
from importlib.util import find_spec

import torch

# The device files for each attribute of torch.version. Under WSL, /dev/dxg serves any GPU.
BUILDS = {
    "cuda": ("/dev/nvidiactl", "/dev/nvmap", "/dev/dxg"),
    "hip": ("/dev/kfd", "/dev/dxg"),
    "xpu": ("/dev/dri/renderD128", "/dev/dxg"),
}
PLUGINS = {
    "intel_extension_for_pytorch": BUILDS["xpu"],
    "habana_frameworks": ("/dev/accel",),
    "torch_xla": ("/dev/accel0",),
    "torch_npu": ("/dev/davinci0",),
}


def has_usable_accelerator() -> bool:
    devices = [
        path
        for name, paths in BUILDS.items()
        if getattr(torch.version, name, None)
        for path in paths
    ]
    devices += [path for name, paths in PLUGINS.items() if find_spec(name) for path in paths]
    return any(map(os.path.exists, devices))

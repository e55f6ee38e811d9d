"""What a rank of `lockstep run` does before it has imported PyTorch."""

from __future__ import annotations

import contextlib
import importlib.machinery
import os
import sys
import time
from ctypes import byref, c_double, c_void_p

from ..._base.group import NO_DEADLINE, Group
from ..._base.library import call_private
from ..options import Options


def _is_loaded(path: str) -> bool:
    """Returns whether this process has mapped the shared library at this path.

    Unlike sys.modules, this shows an extension module that is still initialising itself.
    """
    with contextlib.suppress(OSError), open("/proc/self/maps", "rb") as maps:
        return os.fsencode(path) in maps.read()
    return False


class Early:
    """Starts MPI. With --stage-python, it does so in the middle of `import torch`, as a finder in
    sys.meta_path.

    PyTorch's extension module must be loaded first, so that PyTorch gets its own NCCL, cuDNN and
    OpenMP, and not those of liblockstep. Nearly all of its Python modules follow that one.
    """

    def __init__(self, options: Options) -> None:
        self.options = options
        self.began = time.time()
        self.connecting_s = 0.0
        self.world: Group | None = None
        self.python = None
        self.extension = ""
        self.variables = set(os.environ)  # the user's, before PyTorch adds its defaults
        if options.stage_python:
            from .python_stage import PythonStage

            self.python = PythonStage(options.name)
            sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Watches the imports, and starts MPI at the first one after PyTorch's extension module.

        It always returns None, so that the usual finders import the module.
        """
        if self.world is not None:
            return
        if self.extension and _is_loaded(self.extension):
            self.connect()
        elif name.startswith("torch.") and name.count(".") == 1:
            spec = importlib.machinery.PathFinder.find_spec(name, path)  # type: ignore[arg-type]
            loader = spec and spec.loader
            if isinstance(loader, importlib.machinery.ExtensionFileLoader):
                # PyTorch may only be checking that the module exists, so MPI does not start yet.
                self.extension = os.path.realpath(loader.path)

    def connect(self) -> Group:
        """Collective. Starts MPI if necessary, and returns the main thread's group of all ranks."""
        self.extension = ""
        if self.world is not None:
            return self.world
        began = time.time()
        with contextlib.suppress(ImportError):
            # Python must load its own OpenSSL first, which may be newer than that of liblockstep.
            importlib.import_module("ssl")
        if self.options.uses_store:
            from ..hosts.connection import Hosts

            self.world = Hosts(self.options).world()
        else:
            context, directory = c_void_p(), os.fsencode(self.options.run_directory)
            call_private("init_world", c_double(self.options.deadline_s), directory, byref(context))
            self.world = Group.connect(context, NO_DEADLINE)
        if self.options.hides_cuda:
            os.environ.pop("UCX_MODULES", None)
        self.connecting_s = time.time() - began
        if self.python is not None:
            self.python.start(self.world)
        return self.world

    def end_import(self) -> None:
        """Removes the import hook of --stage-python, and starts MPI unless that hook already has.

        Call it after `import torch`.
        """
        if self in sys.meta_path:
            sys.meta_path.remove(self)
            self.connect()

"""Lets a process attach when it creates its default process group. Only ranks do that, so a
launcher, a loader's worker or any other helper stays as it is.

PyTorch may still be executing its own import, and the process may never train, so this module loads
the rest of Lockstep only when it is needed.
"""

from __future__ import annotations

import atexit
import functools
import os
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..._base.library import LockstepError, ask_private, library, set_command
from ..._base.settings import VARIABLE
from .. import patches

if TYPE_CHECKING:
    from ..options import Options
    from .rank import AttachedRank

# These have no store, or no other ranks.
UNSUPPORTED_BACKENDS = "mpi", "fake"


def warn(text: str) -> None:
    os.write(2, f"lockstep: warning: {text}\n".encode(errors="replace"))


def _options_of(settings: str) -> Options | None:
    """Returns None if Lockstep cannot be loaded. Exits if a setting is invalid."""
    from ..options import Options

    try:
        set_command("run")
        library()
    except LockstepError as error:
        warn(f"{VARIABLE} has no effect, because {error}")
        return None
    try:
        return Options.of_attached_rank(ask_private("attached_settings", os.fsencode(settings)))
    except LockstepError as error:
        problem = str(error).removeprefix("--set: ")
        os.write(2, f"lockstep: config error in {VARIABLE}: {problem}\n".encode(errors="replace"))
        sys.exit(error.status)


class Arming:
    """The state of this process. It attaches at most once, and a forked child inherits that."""

    def __init__(self, settings: str) -> None:
        from torch.optim.optimizer import register_optimizer_step_post_hook

        from ..._base.torch_private import uncompiled

        self.settings = settings
        self.is_decided = False  # a group of several ranks has been created
        self.has_warned = False
        self.ends_with_group = os.path.basename(sys.argv[0]) == "default_worker.py"  # that of Ray
        self.rank: AttachedRank | None = None
        self.step_hook = register_optimizer_step_post_hook(
            uncompiled(functools.partial(self._warn_if_alone))
        )
        with patches.also_where_imported():
            patches.wrap(patches.CREATE_GROUP, self._create_group)
        atexit.register(self._at_exit)  # early, so that it follows the script's exit handlers

    def _warn_if_alone(self, *_: object) -> None:
        if not self.has_warned:
            self.has_warned = True
            warn(f"{VARIABLE} has no effect, because this process trains without other ranks")

    def _create_group(self, create: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Collective. Replaces init_process_group()."""
        if self.is_decided:
            return create(*arguments, **keywords)
        # This takes a while, so it precedes the call in which the ranks wait for each other.
        options = _options_of(self.settings)
        result = create(*arguments, **keywords)
        self._attach(options, have_just_met=True)
        return result

    def attach_now(self) -> None:
        """Collective. Attaches to the default process group, which exists already."""
        if not self.is_decided:
            self._attach(_options_of(self.settings), have_just_met=False)

    def _attach(self, options: Options | None, have_just_met: bool) -> None:
        import torch.distributed as dist

        if dist.get_world_size() == 1:  # such a process may still start the real ranks
            return
        self.is_decided = True
        self.step_hook.remove()
        # A helper of a rank may have a process group too, such as that of an asynchronous save.
        os.environ.pop(VARIABLE, None)
        if dist.get_backend() in UNSUPPORTED_BACKENDS:
            warn(f"{VARIABLE} has no effect with the backend '{dist.get_backend()}'")
        elif options is not None:
            from .joining import join

            self.rank = join(options, have_just_met, warn)
        if self.rank is not None:
            self.rank.install(self.ends_with_group)

    def _at_exit(self) -> None:
        if self.rank is not None:
            self.rank.before_exit()


_arming: Arming | None = None


def arm(settings: str) -> Arming | None:
    """Makes the next default process group attach with these settings. Returns None if PyTorch has
    no process groups."""
    global _arming
    import torch.distributed as dist

    if _arming is None and dist.is_available():
        _arming = Arming(settings)
    return _arming


def attach(settings: str = "auto") -> None:
    """Collective. Has the effect of the variable `LOCKSTEP=settings`, for notebooks, for Ray's
    workers, and before PyTorch 2.5.

    Call it on each rank, before or after `init_process_group()`, but before the model is wrapped or
    sharded. The receipt follows when the default process group is destroyed, or when the process
    exits. The settings stay in effect for the life of the process.
    """
    import torch.distributed as dist

    if patches.is_installed(f"{patches.DDP}.__init__"):
        return warn("lockstep.attach() has no effect, because Lockstep already serves this rank")
    if (arming := arm(settings)) is None:
        return warn("lockstep.attach() has no effect, because PyTorch lacks torch.distributed")
    arming.settings, arming.ends_with_group = settings, True
    if dist.is_initialized():
        arming.attach_now()
    return None

"""The closed set of Lightning's hooks: those that Lockstep calls, and those that a module
overrides.

The set of all hooks is read from Lightning's classes, so a hook of a newer release is found, and
counts as uncalled.
"""

from __future__ import annotations

import ast
import contextlib
import inspect
import io
import re
from collections.abc import Callable, Iterator
from typing import Any

from torch import nn

from ..._base.library import LockstepError
from ..._base.patching import replaced
from ..._base.swallowed import swallowed

PACKAGES = ("lightning", "pytorch_lightning", "lightning_fabric")

# The hooks are grouped by where Lockstep calls them. docs/reference/lightning.md lists them.
SET_UP = ("prepare_data", "setup", "configure_sharded_model", "configure_model")
START = ("on_fit_start", "on_train_start")
TRANSFER = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")
PASS = ("on_train_batch_start", "on_before_backward")
GRADIENT = ("on_after_backward", "on_before_optimizer_step", "configure_gradient_clipping")
UPDATE = (
    "on_before_zero_grad",
    "optimizer_zero_grad",
    *GRADIENT,
    "optimizer_step",
    "on_train_batch_end",
)
EPOCH = ("on_train_epoch_start", "on_train_epoch_end")
END = ("on_train_epoch_end", "on_train_end", "on_fit_end", "teardown")
VALIDATION = (
    "on_validation_start",
    "on_validation_epoch_start",
    "on_validation_batch_start",
    "on_validation_batch_end",
    "on_validation_epoch_end",
    "on_validation_end",
)
# These hooks are called only with a torch.optim optimizer, not with Lockstep's own.
WITH_OPTIMIZER = (*UPDATE, "lr_scheduler_step")
CALLED = (*SET_UP, *START, *TRANSFER, *PASS, *WITH_OPTIMIZER, *EPOCH, *END, *VALIDATION)
CHECKPOINTING = ("on_save_checkpoint", "on_load_checkpoint", "state_dict", "load_state_dict")
# A run of release 0.5 or earlier continues with only these hooks, so that its checkpoints still
# fit.
CALLED_EARLIER = (
    "setup",
    "configure_model",
    "on_train_epoch_start",
    "on_train_batch_end",
    "on_validation_epoch_start",
    "on_validation_epoch_end",
)
# These methods are not treated as hooks: those that Trainer.fit() does not call, the steps and
# other parts of the recipe, and those that only the user's code calls.
OTHER_METHODS = re.compile(
    r"_.*|(.*_)?(test|predict)_.*|on_exception|(training|validation)_step"
    r"|configure_(optimizers|callbacks)|(train|val)_dataloader|log|log_dict|print|all_gather"
    r"|optimizers|lr_schedulers|clip_gradients|manual_backward|(un)?freeze|(un)?toggled?_optimizer"
    r"|to_.*|load_from_checkpoint|from_datasets|(save|remove)_.*hyperparameters"
)


def is_lightnings(kind: type) -> bool:
    """Returns whether one of Lightning's packages defines the class."""
    return kind.__module__.partition(".")[0] in PACKAGES


def class_overrides(kind: type, name: str) -> bool:
    """Returns whether one of the user's classes defines the method, and not Lightning or
    PyTorch."""
    owner = next((each for each in kind.__mro__ if name in vars(each)), nn.Module)
    library = is_lightnings(owner) or owner.__module__.partition(".")[0] == "torch"
    return not library and callable(getattr(kind, name))


def overrides(owner: object, name: str) -> bool:
    """Returns whether the user has defined this method, in the object's class or on the object."""
    assigned = getattr(owner, "__dict__", {}).get(name)
    return class_overrides(type(owner), name) or inspect.isroutine(assigned)


def overridden_hooks(owner: object) -> list[str]:
    """Returns the names of the hooks that a module, a data module or a callback overrides."""
    classes = filter(is_lightnings, type(owner).__mro__)
    methods = {
        name for each in classes for name, value in vars(each).items() if inspect.isfunction(value)
    }
    if isinstance(owner, nn.Module):
        methods = (methods or {*CALLED, "backward"}).difference(dir(nn.Module))
    names = sorted(name for name in {*methods, *TRANSFER} if not OTHER_METHODS.fullmatch(name))
    return [name for name in names if overrides(owner, name)]


def syntax_of(method: Any) -> list[ast.AST] | None:
    """Returns all syntax nodes of a method's definition, or None if it has no source."""
    with swallowed():
        source = inspect.getsource(getattr(method, "func", method))
        # Dedenting would fail for a string with less indentation than the method.
        if source[0].isspace():
            source = "if True:\n" + source
        return list(ast.walk(ast.parse(source)))
    return None


def reads_argument(method: Any, position: int) -> bool:
    """Returns whether a method may use its argument at `position`. In doubt, it returns True."""
    if hasattr(method, "__wrapped__"):
        # inspect would show the function without its decorator, which may use the argument.
        return True
    parameters = list(inspect.signature(method).parameters.values())
    variadic = [each for each in parameters[:position] if each.kind is each.VAR_POSITIONAL]
    receiving = variadic or parameters[position : position + 1]
    if not receiving:
        return False
    nodes = syntax_of(method)
    return nodes is None or any(
        isinstance(each, ast.Name) and each.id in (receiving[0].name, "locals") for each in nodes
    )


class Hooks:
    """Calls the hooks of a module and of its callbacks. It has none unless the model is a
    LightningModule."""

    def __init__(self) -> None:
        self.adapter: Any = None
        # Each list has the callbacks' methods, and then the module's.
        self.called: dict[str, list[Callable[..., Any]]] = {}
        self.uncalled: list[tuple[Any, str]] = []  # unsupported hooks, as (owner, name)
        # If this is True, unsupported hooks are errors. A run of an earlier release only gets a
        # warning.
        self.closed = False
        # True for calls that are not part of the run; their output is discarded.
        self.rehearsing = False
        self.guard: Callable[[str], contextlib.AbstractContextManager[Any]] = contextlib.nullcontext

    def has(self, *names: str) -> bool:
        """Returns whether any of these hooks is overridden and will be called."""
        return any(name in self.called for name in names)

    def call(self, name: str, *arguments: Any, **options: Any) -> Any:
        """Calls the hook of each callback and of the module, and returns the last result."""
        result = None
        if name in self.called:
            with self.guard(name), self.silenced() if self.rehearsing else contextlib.nullcontext():
                for method in self.called[name]:
                    result = method(*arguments, **options)
        return result

    @contextlib.contextmanager
    def silenced(self) -> Iterator[None]:
        """Marks the hook calls inside the block as not part of the run, and discards their
        output."""
        with replaced(self, "rehearsing", True), contextlib.redirect_stdout(io.StringIO()):
            yield

    def rejection(self, problem: str) -> LockstepError:
        """Returns an error whose hint is a script that trains the module with Lightning's
        Trainer."""
        return LockstepError(problem, self.adapter.trainer.remedy())

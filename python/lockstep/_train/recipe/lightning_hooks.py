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
from ..._base.swallowed import swallowed

PACKAGES = ("lightning", "pytorch_lightning", "lightning_fabric")

# By the place from which they are called. docs/reference/lightning.md lists them.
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
# only a torch.optim optimizer has a place for these
WITH_OPTIMIZER = (*UPDATE, "lr_scheduler_step")
CALLED = (*SET_UP, *START, *TRANSFER, *PASS, *WITH_OPTIMIZER, *EPOCH, *END, *VALIDATION)
CHECKPOINTING = ("on_save_checkpoint", "on_load_checkpoint", "state_dict", "load_state_dict")
# A run that was started with release 0.5 or earlier continues with these, so that its checkpoints
# still fit.
CALLED_EARLIER = (
    "setup",
    "configure_model",
    "on_train_epoch_start",
    "on_train_batch_end",
    "on_validation_epoch_start",
    "on_validation_epoch_end",
)
# Hooks that Trainer.fit() does not call, the parts of the recipe, and methods that only the user's
# code calls.
OTHER_METHODS = re.compile(
    r"_.*|(.*_)?(test|predict)_.*|on_exception|(training|validation)_step"
    r"|configure_(optimizers|callbacks)|(train|val)_dataloader|log|log_dict|print|all_gather"
    r"|optimizers|lr_schedulers|clip_gradients|manual_backward|(un)?freeze|(un)?toggled?_optimizer"
    r"|to_.*|load_from_checkpoint|from_datasets|(save|remove)_.*hyperparameters"
)


def is_lightnings(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in PACKAGES


def class_overrides(kind: type, name: str) -> bool:
    """Whether the user's classes define the method, rather than Lightning's or PyTorch's."""
    owner = next((each for each in kind.__mro__ if name in vars(each)), nn.Module)
    library = is_lightnings(owner) or owner.__module__.partition(".")[0] == "torch"
    return not library and callable(getattr(kind, name))


def overrides(owner: object, name: str) -> bool:
    assigned = getattr(owner, "__dict__", {}).get(name)
    return class_overrides(type(owner), name) or inspect.isroutine(assigned)


def overridden_hooks(owner: object) -> list[str]:
    """Of a module, a data module or a callback."""
    classes = filter(is_lightnings, type(owner).__mro__)
    methods = {
        name for each in classes for name, value in vars(each).items() if inspect.isfunction(value)
    }
    if isinstance(owner, nn.Module):
        methods = (methods or {*CALLED, "backward"}).difference(dir(nn.Module))
    names = sorted(name for name in {*methods, *TRANSFER} if not OTHER_METHODS.fullmatch(name))
    return [name for name in names if overrides(owner, name)]


def syntax_of(method: Any) -> list[ast.AST] | None:
    """All nodes of a method's definition, or None if it has no source."""
    with swallowed():
        source = inspect.getsource(getattr(method, "func", method))
        # Dedenting would fail for a string with less indentation than the method.
        if source[0].isspace():
            source = "if True:\n" + source
        return list(ast.walk(ast.parse(source)))
    return None


def reads_argument(method: Any, position: int) -> bool:
    """True if in doubt. The answer may only save work."""
    if hasattr(method, "__wrapped__"):
        # the signature and the source would be those without the decorator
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
        self.called: dict[str, list[Callable[..., Any]]] = {}  # the module's method is the last
        self.uncalled: list[tuple[Any, str]] = []  # with the objects that define them
        # whether what is not supported is rejected; an older run only gets a warning
        self.closed = False
        self.rehearsing = False  # the calls are no part of the run, so what they print is discarded
        self.guard: Callable[[str], contextlib.AbstractContextManager[None]] = lambda _: (
            contextlib.nullcontext()
        )

    def has(self, *names: str) -> bool:
        return any(name in self.called for name in names)

    def call(self, name: str, *arguments: Any, **options: Any) -> Any:
        result = None
        if name in self.called:
            with self.guard(name), self.silenced() if self.rehearsing else contextlib.nullcontext():
                for method in self.called[name]:
                    result = method(*arguments, **options)
        return result

    @contextlib.contextmanager
    def silenced(self) -> Iterator[None]:
        before, self.rehearsing = self.rehearsing, True
        try:
            with contextlib.redirect_stdout(io.StringIO()):
                yield
        finally:
            self.rehearsing = before

    def rejection(self, problem: str) -> LockstepError:
        return LockstepError(problem, self.adapter.trainer.remedy())

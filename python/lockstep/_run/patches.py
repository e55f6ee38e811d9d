"""Every attribute of PyTorch and of Python that `lockstep run` replaces, with the reason.

install() accepts only the names in TABLE. docs/reference/patches.md is generated from it.
"""

from __future__ import annotations

import contextlib
import functools
import pickle
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, NamedTuple

from .._base.patching import replaced, wrapped

LOADER = "torch.utils.data.dataloader._BaseDataLoaderIter"
WORKER_HANDLERS = "torch.utils.data._utils.signal_handling._set_worker_signal_handlers"
WORKER_LOOP = "torch.utils.data._utils.worker._worker_loop"
COMPILED_CALL = "torch._dynamo.OptimizedModule.__call__"
CHECKPOINT = "torch.distributed.checkpoint"
GROUP = "torch.distributed.ProcessGroup"
ACCELERATE_STATE = "accelerate.state.AcceleratorState.__init__"
ENGINE_STEP = "deepspeed.runtime.engine.DeepSpeedEngine.step"
ENGINE_STEPS = ENGINE_STEP, "deepspeed.runtime.pipe.engine.PipelineEngine.train_batch"
ITERATION_START = "transformers.trainer_callback.CallbackHandler.on_step_begin"
ITERATION_END = "transformers.trainer_callback.CallbackHandler.on_step_end"
SAVE_BEFORE_UPDATE = (
    "transformers.trainer_jit_checkpoint.JITCheckpointCallback.on_pre_optimizer_step"
)
DDP = "torch.nn.parallel.DistributedDataParallel"
DDP_BUFFERS = f"{DDP}._distributed_broadcast_coalesced"
DDP_JOINED = f"{DDP}._sync_final_model"
FSDP = "torch.distributed.fsdp"
FSDP_START = f"{FSDP}._fully_shard._fsdp_state.FSDPState._lazy_init"
FSDP_REDUCE = f"{FSDP}._fully_shard._fsdp_param_group.foreach_reduce"
TO_LOCAL = "torch.distributed.tensor.DTensor.to_local"
BACKWARD = "torch.autograd.backward", "torch.Tensor.backward"
STREAM_WAIT = "torch.cuda.Event.wait"  # Stream.wait_event() and wait_stream() call it
FILE_FUNCTIONS = (
    *(
        f"{module}.{name}"
        for name in ("stat", "lstat", "listdir", "scandir")
        for module in ("os", "posix")
    ),
    *("builtins.open", "io.open", "_io.open", "io.open_code", "_io.open_code"),
)
READING_FUNCTIONS = "builtins.open", "io.open", "pathlib.Path.open", "torch.load"
CREATE_GROUP = "torch.distributed.init_process_group"
DESTROY_GROUP = "torch.distributed.destroy_process_group"
BROADCAST_BUFFERS = "torch.distributed._broadcast_coalesced"
BATCH_START, BATCH_END = f"{GROUP}._start_coalescing", f"{GROUP}._end_coalescing"
WAITS = "torch.distributed.Work.wait", "torch._C.Future.wait"
DEVICE_WAITS = "torch.cuda.synchronize", "torch.accelerator.synchronize"
GPU_WAITS = (
    *(STREAM_WAIT, "torch.cuda.Event.synchronize"),
    *("torch.cuda.Stream.synchronize", "torch.cuda.synchronize"),
)


class Patch(NamedTuple):
    """Attributes that are replaced for one reason."""

    names: tuple[str, ...]
    reason: str


SUPERVISING = (
    Patch(
        ("signal.signal", "signal.getsignal"),
        "Calls the script's handler of a stop signal once, and at the same step on all ranks.",
    ),
    Patch(
        (WORKER_HANDLERS, WORKER_LOOP),
        "Keeps the `DataLoader` workers alive when SIGTERM reaches all processes, so that the "
        "script can still save.",
    ),
    Patch(
        ("os._exit",),
        "Finalises MPI first. The other ranks would otherwise take this one for lost.",
    ),
    Patch(
        ("os.putenv",),
        "Only on several nodes, or if MPI has started CUDA: notices the script's own NCCL_DEBUG "
        "or choice of GPUs.",
    ),
    Patch(
        (
            "builtins.open",
            "io.open",
            "io.open_code",
            "os.rename",
            "os.replace",
            "os.remove",
            "os.unlink",
        ),
        "Only in a job with frozen code: reads the submitted version of a file, unless the run "
        "itself has written it.",
    ),
    Patch(
        (
            *(f"importlib.machinery.SourceFileLoader.{name}" for name in ("get_code", "get_data")),
            "multiprocessing.spawn.get_preparation_data",
        ),
        "Only in such a job: imports the submitted version of a module, also in the processes "
        "that the script spawns.",
    ),
    Patch(("sys.excepthook",), "Prints an error once for the whole job, instead of once per rank."),
    Patch(
        ("sys.stdout", "sys.stderr", "sys.__stdout__", "sys.__stderr__"),
        "Copies the output of each rank to its log in the run directory.",
    ),
    Patch(
        ("torch.save", "torch.serialization.save"),
        "Notices a save, in order to record the checkpoint, to report the steps that a stop loses, "
        "and to warn if several ranks write one file.",
    ),
    Patch(
        (f"{CHECKPOINT}.async_save", f"{CHECKPOINT}.state_dict_saver.async_save"),
        "Notes the step that an asynchronous checkpoint holds.",
    ),
    Patch(
        ("torch.distributed.rendezvous._create_c10d_store",),
        "Lets a script that chooses its own port serve its own store. After a restart under "
        "torchrun, hides the keys of the earlier launch.",
    ),
    Patch(
        ("torch.multiprocessing.start_processes", "torch.multiprocessing.spawn.start_processes"),
        "Does the same in the processes that the script spawns.",
    ),
    Patch(
        (CREATE_GROUP, DESTROY_GROUP),
        "Only with settings: keeps a rank's helpers from attaching. With the variable `LOCKSTEP` "
        "or `lockstep.attach()`, also attaches the rank, and ends the run in a process that may "
        "never exit.",
    ),
    Patch(
        (ACCELERATE_STATE,),
        "Without a GPU, removes Lockstep's `ACCELERATE_USE_CPU` if the script uses DeepSpeed.",
    ),
    Patch(
        (f"{DDP}.__init__",),
        "Finds the models whose replicas are compared, and attaches the compressor or the rule.",
    ),
    Patch(
        (f"{DDP}.register_comm_hook",),
        "Only with a compressor or a rule: notices the script's own hook, because DDP accepts "
        "only one.",
    ),
    Patch(
        (DDP_BUFFERS, "torch.nn.SyncBatchNorm.forward"),
        "Only with a synchronisation rule: keeps buffers and batch statistics within a group.",
    ),
    Patch(
        ("torch.optim.Optimizer.__init__", "torch.amp.GradScaler.__init__"),
        "Only with a synchronisation rule: finds the optimizers, and whether steps may be skipped.",
    ),
    Patch(
        (
            *(f"torch.nn.Module.{name}" for name in ("train", "state_dict", "__getstate__")),
            *(f"torch.nn.Module.{name}" for name in ("named_parameters", "_apply")),
            DESTROY_GROUP,
            DDP_JOINED,
        ),
        "Only with a synchronisation rule: averages the replicas before an evaluation or a save.",
    ),
    Patch(
        ("time.sleep",),
        "Only with a synchronisation rule: lets a waiting rank take part in that average.",
    ),
    Patch(
        (FSDP_START, FSDP_REDUCE, f"{FSDP}.fully_shard"),
        "Only with a compressor or `fsdp.within_nodes`: attaches the compressor, shows it "
        "the parameters of each reduce-scatter, and replaces the mesh.",
    ),
    Patch(
        (TO_LOCAL, *BACKWARD),
        "Only with `fsdp.within_nodes`: follows the script's local shards, to stop a sum of them "
        "over several nodes.",
    ),
    Patch(
        GPU_WAITS,
        "Only with `auto`: times the waits of a GPU's compute stream.",
    ),
    Patch(
        ("torch.autograd.backward",),
        "Follows the gradients to the script's own sums. With `--measure off`, only with a "
        "compressor or `collectives.lossless`.",
    ),
    Patch(
        (*WAITS, *DEVICE_WAITS, BATCH_START, BATCH_END, DESTROY_GROUP),
        "Only with such a setting: times the waits for `auto`, completes the asynchronous calls "
        "that Lockstep executes, leaves batched calls alone, and frees what a group has used.",
    ),
    Patch(
        ("torch.cuda.CUDAGraph.capture_end", "torch.cuda.CUDAGraph.replay"),
        "Counts the replay of a graph that has captured the optimizer as a step, at which the "
        "script can be stopped.",
    ),
    Patch(
        (*ENGINE_STEPS, ITERATION_START, ITERATION_END, SAVE_BEFORE_UPDATE),
        "Counts DeepSpeed's updates of all parameter groups as one step, and delays a stop and "
        "Trainer's save until the framework has completed the step.",
    ),
    Patch(
        (ENGINE_STEP,),
        "Only with `auto` on several nodes: wraps the methods of that engine's ZeRO optimizer that "
        "get or use gradients, in order to sum them once per step.",
    ),
    Patch(
        ("torch._dynamo.eval_frame.TorchPatcher.patch",),
        "Only before PyTorch 2.3: keeps the optimizers' step hooks, which `torch.compile()` would "
        "remove.",
    ),
    Patch(
        READING_FUNCTIONS,
        "Only if a host has an outdated checkpoint under the latest one's name: reads the copy.",
    ),
    Patch(
        ("os.listdir", "os.scandir"),
        "Only if `--checkpoints` is a mount point on separate disks: omits Lockstep's records.",
    ),
    Patch(
        FILE_FUNCTIONS,
        "Only with `--stage-python`, until step 1: reads installed packages from the bundle.",
    ),
)
MEASURING = (
    Patch(
        ("torch.autograd.backward",),
        "Reads the loss and one gradient, and times the backward pass.",
    ),
    Patch(
        tuple(f"torch.amp.GradScaler.{name}" for name in ("unscale_", "step", "update")),
        "Removes the loss scale from the recorded loss.",
    ),
    Patch(
        (f"{LOADER}._next_index",),
        "Counts the samples of each batch, and keeps their indices for the report of a NaN.",
    ),
    Patch(
        (f"{LOADER}.__next__", "torch.utils.data.DataLoader.__iter__"),
        "Times the loading of data, and compares the first batches of the ranks.",
    ),
    Patch(("torch.nn.Module.train",), "Tells evaluation from training."),
    Patch(
        (COMPILED_CALL,), "Finds the start of a compiled forward pass, and the size of its input."
    ),
    Patch(
        ("torch.optim.Optimizer.state_dict", "safetensors.torch.serialize_file"),
        "Finds the start of a save, to time it, and the file that safetensors writes.",
    ),
    Patch(
        (
            *WAITS,
            BROADCAST_BUFFERS,
            "torch.distributed._register_comm_hook",
        ),
        "Times the waits for other ranks.",
    ),
)
# With --measure off, only SUPERVISING is installed.
TABLE = SUPERVISING + MEASURING
DECLARED = frozenset(name for patch in TABLE for name in patch.names)
UNKNOWN = object()  # see BuiltIn
# pickle finds a function by its own module, so the name there must refer to the same object.
ALIASES = {
    "torch.save": "torch.serialization.save",
    f"{CHECKPOINT}.async_save": f"{CHECKPOINT}.state_dict_saver.async_save",
    "torch.multiprocessing.start_processes": "torch.multiprocessing.spawn.start_processes",
}
Decorator = Callable[[Any], Any]
_installed: set[str] = set()


def _owner_of(name: str) -> Any:
    """Returns the module or class that has this attribute. Raises KeyError instead of importing."""
    if "GradScaler" in name and not hasattr(sys.modules["torch.amp"], "GradScaler"):
        name = name.replace("torch.amp", "torch.cuda.amp")  # before PyTorch 2.3
    parts = name.split(".")[:-1]
    known = max(
        count
        for count in range(len(parts) + 1)
        if count == 0 or ".".join(parts[:count]) in sys.modules
    )
    return functools.reduce(getattr, parts[known:], sys.modules[".".join(parts[:known])])


def attribute(name: str) -> Any:
    """Returns the current value of the attribute with this full name."""
    return getattr(_owner_of(name), name.rpartition(".")[2])


def missing(*names: str) -> str:
    """Returns the first of these attributes that does not exist, or "". A feature checks all of its
    attributes before it replaces one."""
    for name in names:
        try:
            attribute(name)
        except (KeyError, AttributeError):
            return name
    return ""


def install(name: str, decorate: Decorator) -> None:
    """Replaces the attribute, and its alias, by `decorate(attribute)`."""
    assert name in DECLARED, f"{name} is not declared in patches.TABLE"
    setattr(_owner_of(name), name.rpartition(".")[2], decorate(attribute(name)))
    _installed.add(name)
    if name in ALIASES:
        assign(ALIASES[name], attribute(name))


def is_installed(name: str) -> bool:
    return name in _installed


@contextlib.contextmanager
def also_where_imported() -> Iterator[None]:
    """Lets the patches of PyTorch's functions in this block reach the modules that have already
    imported those by name. Under `lockstep run`, the patches precede the script's imports."""
    loaded = (each for each in DECLARED if each.rpartition(".")[0] in sys.modules)
    before = {e: attribute(e) for e in loaded if e.startswith("torch.") and not missing(e)}
    yield
    news = {id(old): attribute(name) for name, old in before.items() if attribute(name) is not old}
    for name, module in list(sys.modules.items()):
        if type(module) is ModuleType and name.partition(".")[0] != "lockstep":
            variables = vars(module)
            variables.update({k: news[id(v)] for k, v in list(variables.items()) if id(v) in news})


def wrap(name: str, around: Callable[..., Any], decorate: Decorator = lambda each: each) -> None:
    """Passes the function and each of its calls to `around`. `decorate` applies to the wrapper."""
    install(name, lambda function: decorate(wrapped(function, around)))


def precede(name: str, notice: Callable[..., Any], decorate: Decorator = lambda each: each) -> None:
    """Like wrap(), but `notice` only gets the arguments of each call, before the function does."""

    def notice_and_call(function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        notice(*arguments, **keywords)
        return function(*arguments, **keywords)

    wrap(name, notice_and_call, decorate)


def assign(name: str, replacement: object) -> None:
    """Like install(), for a replacement that does not call the attribute."""
    install(name, lambda _: replacement)


def temporarily(name: str, replacement: object) -> AbstractContextManager[None]:
    """Returns a context manager inside which the attribute is replaced."""
    assert name in DECLARED, f"{name} is not declared in patches.TABLE"
    return replaced(_owner_of(name), name.rpartition(".")[2], replacement)


class _AfterImport:
    """A finder for sys.meta_path that calls `patches` once a module has been imported."""

    def __init__(self, module: str, patch: Callable[[], None]) -> None:
        self.module = module
        self.patches = [patch]

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        """Returns a spec that patches the module after its import, or None for other modules."""
        spec = PathFinder.find_spec(name, path) if name == self.module else None
        if spec is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_patch(module: ModuleType) -> None:
            execute(module)
            if self in sys.meta_path:
                sys.meta_path.remove(self)
                for patch in self.patches:
                    patch()

        vars(spec.loader)["exec_module"] = execute_and_patch
        return spec


def after_import(module: str, patch: Callable[[], None]) -> None:
    """Calls `patch` now if the module is imported, and otherwise at that import.

    Importing the module in advance would slow the start of every script.
    """
    if module in sys.modules:
        patch()
        return
    for finder in sys.meta_path:
        if isinstance(finder, _AfterImport) and finder.module == module:
            finder.patches.append(patch)  # an import uses only one finder
            return
    sys.meta_path.insert(0, _AfterImport(module, patch))


def at_import(name: str, patch: Callable[..., None], function: Callable[..., Any]) -> None:
    """Patches the method with this full name once its module has been imported."""

    def apply() -> None:
        with contextlib.suppress(AttributeError):  # another release may lack the method
            patch(name, function)

    after_import(name.rsplit(".", 2)[0], apply)


class BuiltIn:
    """Replaces a built-in function. Like that, it can be pickled, and does not become a method in a
    class.

    `answer` gets each call first. It returns the result, a FileNotFoundError to raise, or UNKNOWN
    for the real function.
    """

    def __init__(self, name: str, answer: Callable[..., Any]) -> None:
        # This comes first, because it would overwrite the attributes below with those of another
        # BuiltIn.
        functools.update_wrapper(self, attribute(name))
        self.name = name
        self.real = attribute(name)
        self.answer: Callable[..., Any] | None = answer

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        try:
            answer = self.answer
            result = answer(*arguments, **keywords) if answer else UNKNOWN
            if result is UNKNOWN:
                return self.real(*arguments, **keywords)
            if type(result) is FileNotFoundError:
                raise result
            return result
        except BaseException as error:
            if error.__traceback__ is not None:
                # From Python 3.11 on, this hides the current frame from the traceback.
                error.__traceback__ = error.__traceback__.tb_next
            result = None  # avoids a reference cycle between the error and this frame
            raise

    def __reduce__(self) -> tuple[Any, ...]:
        module, _, name = self.name.rpartition(".")
        # The pickle refers to the function by its name, as it does for the real one.
        return pickle.loads, (f"c{module}\n{name}\n.".encode(),)

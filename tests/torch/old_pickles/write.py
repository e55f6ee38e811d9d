"""write.py FILE: pickles what a user's checkpoint can hold of Lockstep. Run it with a release on
PYTHONPATH."""

import importlib
import pickle
import sys

import lockstep

objects = {
    "public": {name: getattr(lockstep, name) for name in lockstep.__all__},
    "error": lockstep.LockstepError("message", "hint"),
    "compression": lockstep.Compression.fp16,
}
if hasattr(lockstep, "ProcessSet"):
    objects["process_set"] = lockstep.ProcessSet([0, 2])
    objects["layer"] = lockstep.SyncBatchNorm(3, affine=False, track_running_stats=False)
names = vars(importlib.import_module("lockstep._script"))
if "Arguments" not in names:
    names = vars(importlib.import_module("lockstep._task"))
objects["task"] = names["Task"](names["Arguments"].from_paths({"net.width": 8}), seed=7)
with open(sys.argv[1], "wb") as file:
    pickle.dump(objects, file, protocol=2)  # as torch.save() does

"""ctypes_layout.py CC: the C compiler confirms the sizes and offsets of the Python package's
structs."""

import ctypes
import runpy
import subprocess
import sys
from pathlib import Path
from unittest import mock

ROOT = Path(__file__).resolve().parents[2]
STRUCTS = {
    name: name.lower() for name in ("Tensor", "Batch", "Parameter", "Task", "Pass", "Data", "Model")
}
STRUCTS["Spec"] = "model_spec"


def mismatches(struct, name):
    facts = [f"sizeof({name}) == {ctypes.sizeof(struct)}"]
    for field, _ in struct._fields_:
        facts.append(f"offsetof({name}, {field}) == {getattr(struct, field).offset}")
        facts.append(f"sizeof((({name}*)0)->{field}) == {getattr(struct, field).size}")
    source = "#include <lockstep/model.h>\n" + "".join(
        f'_Static_assert({fact}, "{fact}");\n' for fact in facts
    )
    command = [sys.argv[1], "-std=c11", "-fsyntax-only", f"-I{ROOT}/include", "-xc", "-"]
    result = subprocess.run(command, input=source, text=True, capture_output=True)
    return result.stderr if result.returncode != 0 else None


def main():
    sys.modules["torch"] = mock.MagicMock()  # the layouts do not depend on it
    abi = runpy.run_path(str(ROOT / "python/lockstep/_base/abi.py"))
    for python_name, c_name in STRUCTS.items():
        errors = mismatches(abi[python_name], "lockstep_" + c_name)
        assert errors is None, errors

    class Reordered(ctypes.Structure):
        _fields_ = abi["Tensor"]._fields_[::-1]

    assert "offsetof" in mismatches(Reordered, "lockstep_tensor")


if __name__ == "__main__":
    main()

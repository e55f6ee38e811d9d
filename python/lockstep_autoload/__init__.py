"""The entry point that PyTorch calls at its import. It is a package of its own, so that nothing of
Lockstep is loaded unless the variable LOCKSTEP asks for it. See docs/guides/launchers.md."""

import os

OFF = "", "off", "0"  # as in cli/run_settings.cpp


def on_import_of_torch() -> None:
    if (settings := os.environ.get("LOCKSTEP", "").strip()) not in OFF:
        from lockstep._run.attached.arming import arm

        arm(settings)

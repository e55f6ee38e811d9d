"""paced_script.py SCRIPT ARGS: runs SCRIPT, slowly while the file `slow` exists, so that faults
find it training."""

import os
import runpy
import sys
import time

from torch.optim.optimizer import register_optimizer_step_pre_hook

register_optimizer_step_pre_hook(lambda *_: time.sleep(1 if os.path.exists("slow") else 0))
sys.argv = sys.argv[1:]
runpy.run_path(sys.argv[0], run_name="__main__")

"""The fork server of multiprocessing imports this module, and then outlives SIGTERM. Its children
do not."""

import os
import signal

signal.signal(signal.SIGTERM, lambda number, frame: None)
os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))

"""`lockstep check` for scripts. verdict.py starts the trials, and probe.py observes the script in
each rank."""

"""Freezes a script's code when its Slurm job is submitted, and runs that code at every start."""

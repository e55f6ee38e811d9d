"""Freezes the code of a script when its Slurm job is submitted, and runs that version at every
start."""

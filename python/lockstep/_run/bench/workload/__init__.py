"""The training script of the benchmark. It imports nothing of Lockstep, and runs from a copy."""

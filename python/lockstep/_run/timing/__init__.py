"""Divides the steps of a script into phases, for the verdict of trainer/bottleneck."""

"""The integer formats of scripts in PyTorch operations, as the reference for their kernels."""

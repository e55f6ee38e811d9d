"""Connects the ranks of a script through PyTorch's agent, store and Gloo, without MPI."""

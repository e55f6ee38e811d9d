"""Connects the ranks, and serves the script's torch.distributed calls."""

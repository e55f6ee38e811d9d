"""The API for a user's own training loop: DistributedOptimizer and the rest of Horovod's calls."""

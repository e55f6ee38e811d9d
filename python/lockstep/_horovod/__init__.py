"""The parts of Horovod's API beyond the basic collectives and DistributedOptimizer."""

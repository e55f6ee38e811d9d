"""Compresses the gradients of a script. average.py has the owner of each exchange."""

"""Checks a lossy exchange while it runs, for scripts and own loops."""

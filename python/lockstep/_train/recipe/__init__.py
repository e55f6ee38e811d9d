"""Loads the user's file and its local modules, and keeps a copy of them with the run."""

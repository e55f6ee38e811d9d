"""Connects the synchronisation rules of _base/relaxed to a script under `lockstep run`."""

"""`lockstep run`: launches and supervises a script that was written for torchrun. Start with
launcher.py."""

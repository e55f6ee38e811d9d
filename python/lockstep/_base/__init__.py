"""What own loops, `lockstep train` and `lockstep run` share: the library, the job and its
collectives."""

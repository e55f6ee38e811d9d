"""`lockstep bench training`: one script under torchrun and under `lockstep run`, row by row."""

"""PyTorch models under `lockstep train`, `eval`, `predict` and `export`. Start with frontend.py."""

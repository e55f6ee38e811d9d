"""What `lockstep train net.py` computes (loop.py), and the comparison with it that `lockstep check` makes."""

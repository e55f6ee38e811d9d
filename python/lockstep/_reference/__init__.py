"""The reference for `lockstep train net.py`: the user's file in a plain loop, or in Lightning's
Trainer.

`lockstep check` and the tests compare runs with it. It follows the manual, and imports nothing of
`_train`.
"""

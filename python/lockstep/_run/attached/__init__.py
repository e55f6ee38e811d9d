"""Ranks that another launcher has started, and that attach because of the variable LOCKSTEP.

arming.py     makes init_process_group() attach, and checks the settings
roll_call.py  finds out whether all ranks take part
joining.py    connects the ranks, or lets all of them train without Lockstep
rank.py       runs the engine of such a rank, and reports at its end
"""

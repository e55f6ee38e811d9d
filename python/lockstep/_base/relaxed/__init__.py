"""Local SGD, DiLoCo and synchronous groups, for DDP scripts and for DistributedOptimizer.

The three rules are one mechanism. The ranks of a *group* average their gradients in every step.
Every *period*, an *outer step* applies the groups' mean *delta* to the *anchor*, which is the model
after the previous outer step, and all groups continue from the result. trainer/sync/ has the same
rules for `lockstep train`, with their papers.

Groups communicate only at a *synchronisation point*, if all ranks reach it. states.py has the
states of a rule, local_steps.py the events, and checks.py what the rule assumes about a script.
"""

"""What is found out before step 1: the trial passes, the split check and unused hooks."""

"""The trial passes and the split check, which run before step 1. Start with preparation.py."""

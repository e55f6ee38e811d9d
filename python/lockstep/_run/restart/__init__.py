"""Connects one launch of a script with the next: what it has saved, and from where it resumes."""

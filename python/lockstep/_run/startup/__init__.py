"""The time before step 1: measures it, and shortens it on a shared file system. Start with
startup.py."""

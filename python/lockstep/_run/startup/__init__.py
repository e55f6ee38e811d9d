"""Measures the time before step 1, and shortens it on a shared file system. See startup.py."""

"""Follows a script's steps, loss and samples, and writes them to metrics.jsonl."""

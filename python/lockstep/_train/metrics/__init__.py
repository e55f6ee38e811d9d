"""Metrics of the whole evaluation split."""

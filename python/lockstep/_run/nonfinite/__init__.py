"""Notices when the weights of a script become NaN or Inf, and finds where that began."""

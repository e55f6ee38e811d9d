"""The samples of the user's file: splits, samplers, streams and the processes that read them."""

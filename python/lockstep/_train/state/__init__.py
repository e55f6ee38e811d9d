"""The state of a module other than its trainable parameters, and the loading of weights."""

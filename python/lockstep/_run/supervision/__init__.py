"""Handles stop requests, and reports hangs and replicas that drift apart."""

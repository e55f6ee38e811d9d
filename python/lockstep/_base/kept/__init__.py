"""Keeps the user's code as data, and makes Python import the kept version."""

"""Unmodified applications: their migrations and their basic jobs, on two replica sets."""

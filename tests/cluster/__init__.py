"""Tests that start their own cluster and subject it to faults, load or invalid input."""

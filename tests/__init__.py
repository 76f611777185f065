"""Tests and benchmarks that run real Basalt processes. See README.md."""

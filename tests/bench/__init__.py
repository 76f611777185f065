"""Benchmarks. `tests/python -m tests.bench.report` runs those whose results are published."""

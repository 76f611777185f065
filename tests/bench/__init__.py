"""Benchmarks. Run each as a module: `tests/python -m tests.bench.throughput --help`."""

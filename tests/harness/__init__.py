"""Servers, clients and package installation shared by the tests and the benchmarks."""

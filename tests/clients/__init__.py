"""Compatibility tests: PostgreSQL tools, drivers and ORMs against one shared cluster."""

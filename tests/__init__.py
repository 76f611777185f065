"""Tests and benchmarks that run real Basalt processes. See README.md."""

import os

# A new cluster would otherwise sort text in the developer's language.
os.environ.setdefault("BASALT_INIT_LOCALE", "C.UTF-8")

"""Loads SQLAlchemy's pytest plugin, as described in its README.dialects.

The provisioning hook is replaced. The original creates the extensions `hstore` and `citext`, which
this suite does not use. Ours creates the two schemas required by README.unittests.
"""

import pytest

pytest.register_assert_rewrite("sqlalchemy.testing.assertions")

from sqlalchemy.testing.plugin import pytestplugin  # noqa: E402
from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: E402,F401,F403


def pytest_sessionstart(session):
    from sqlalchemy.dialects.postgresql import provision

    @provision.post_configure_engine.for_db("postgresql")
    def create_schemas(_url, engine, _follower):
        with engine.begin() as connection:
            for schema in ("test_schema", "test_schema_2"):
                connection.exec_driver_sql(f"CREATE SCHEMA IF NOT EXISTS {schema}")

    pytestplugin.pytest_sessionstart(session)

"""Runs a flow of parallel tasks on a temporary Prefect server, which migrates its database."""

import os

os.environ.update(
    PREFECT_HOME=os.getcwd(),
    PREFECT_API_DATABASE_CONNECTION_URL=os.environ["URL"].replace(":", "+asyncpg:", 1),
    PREFECT_SERVER_ALLOW_EPHEMERAL_MODE="true",
    PREFECT_SERVER_EPHEMERAL_STARTUP_TIMEOUT_SECONDS="800",
    PREFECT_SERVER_ANALYTICS_ENABLED="false",
    DO_NOT_TRACK="1",
)


def main():
    from prefect import flow, task

    @task
    def square(number):
        return number * number

    @flow
    def total():
        return sum(square.map(range(20)).result())

    assert total() == 2470


main()

"""Runs DBOS workflows with steps, a queue and a message."""

import os

from dbos import DBOS

DBOS(config={"name": "test", "system_database_url": os.environ["URL"]})


@DBOS.step()
def double(number):
    return 2 * number


@DBOS.workflow()
def quadruple(number):
    return double(double(number))


@DBOS.workflow()
def receive():
    return DBOS.recv(timeout_seconds=60)


DBOS.launch()
queue = DBOS.register_queue("numbers", concurrency=2)
handles = [queue.enqueue(quadruple, number) for number in range(5)]
assert [handle.get_result() for handle in handles] == [0, 4, 8, 12, 16]
receiver = DBOS.start_workflow(receive)
DBOS.send(receiver.workflow_id, "hello")
assert receiver.get_result() == "hello"
DBOS.destroy()

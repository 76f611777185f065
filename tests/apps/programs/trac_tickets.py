"""Creates a Trac environment with its wiki, and then files and queries tickets."""

import os

from trac.admin.console import run
from trac.env import Environment
from trac.ticket.model import Ticket
from trac.ticket.query import Query
from trac.wiki.model import WikiPage

path = os.path.abspath("project")
assert not run([path, "initenv", "Shop", os.environ["URL"].replace("postgresql:", "postgres:")])
environment = Environment(path)
for summary in ["Broken anvil", "Frayed rope"]:
    ticket = Ticket(environment)
    ticket.populate({"summary": summary, "reporter": "ann", "status": "new"})
    ticket.insert()
ticket["status"] = "closed"
ticket.save_changes("bob", "Replaced.")
query = Query.from_string(environment, "status!=closed&summary~=ANVIL&order=priority")
assert [found["id"] for found in query.execute()] == [1]
assert WikiPage(environment, "WikiStart").exists
# Trac's built-in reports are written in SQL.
for (report,) in environment.db_query("SELECT query FROM report"):
    environment.db_query(report.replace("$USER", "'ann'"))

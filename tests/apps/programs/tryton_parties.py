"""Installs Tryton with its module `party`, and then creates and searches records."""

import os
import pathlib
import subprocess
import sys

server, name = os.environ["URL"].rsplit("/", 1)
pathlib.Path("password").write_text("Only-for-this-test-1")
os.environ.update(TRYTOND_DATABASE__URI=server + "/", TRYTONPASSFILE="password")
admin = pathlib.Path(sys.executable).with_name("trytond-admin")
options = ["--email=ann@example.com", "--update=party", "--activate-dependencies"]
subprocess.run([admin, "--database", name, *options], check=True)

# Tryton reads its configuration from the environment when it is imported.
from proteus import Model, config  # noqa: E402

config.set_trytond(name)
Party = Model.get("party.party")
for person in ["Ann Granite", "Bob Basalt"]:
    party = Party(name=person)
    party.addresses[0].city = "Oslo"
    party.save()
assert [party.name for party in Party.find([("rec_name", "ilike", "%granite%")])] == ["Ann Granite"]
assert len(Party.find([("addresses.city", "=", "Oslo")])) == 2
party.delete()

"""Migrates Kinto's three backends, and then uses its HTTP API in this process."""

import os
import pathlib
import subprocess
import sys

import kinto
import webtest

settings = {"kinto.includes": "kinto.plugins.history", "multiauth.policies": "basicauth"}
settings["kinto.userid_hmac_secret"] = "only-for-this-test"
for backend in ["storage", "permission", "cache"]:
    settings[f"kinto.{backend}_backend"] = f"kinto.core.{backend}.postgresql"
    settings[f"kinto.{backend}_url"] = os.environ["URL"].replace(":", "+psycopg2:", 1)
lines = [f"{name} = {value}" for name, value in settings.items()]
pathlib.Path("kinto.ini").write_text("\n".join(["[app:main]", "use = egg:kinto", *lines]))
command = pathlib.Path(sys.executable).with_name("kinto")
subprocess.run([command, "migrate", "--ini", "kinto.ini"], check=True)

app = webtest.TestApp(kinto.main({}, **settings))
app.authorization = ("Basic", ("ann", "secret"))
books = "/v1/buckets/shop/collections/books"
app.put_json("/v1/buckets/shop", {})
app.put_json(books, {})
for number in range(10):
    app.put_json(f"{books}/records/b{number}", {"data": {"pages": number, "tags": [number % 2]}})
app.patch_json(f"{books}/records/b1", {"data": {"title": "Granite"}})
app.delete(f"{books}/records/b9")


def found(query):
    return [record["id"] for record in app.get(f"{books}/records?{query}").json["data"]]


assert found("min_pages=6&_sort=-pages") == ["b8", "b7", "b6"]
assert found("contains_tags=1&_sort=pages&_limit=2") == ["b1", "b3"]
assert found("like_title=ran") == ["b1"]
assert found("_since=0&_limit=1") == ["b9"]
assert len(app.get("/v1/buckets/shop/history").json["data"]) == 14
app.get(books, headers={"Authorization": "Basic Ym9iOnNlY3JldA=="}, status=403)
assert all(app.get("/v1/__heartbeat__").json.values())

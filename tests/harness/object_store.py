"""A minimal S3 server in memory, which can be slow or lack conditional writes."""

import http.server
import re
import threading
import time
import urllib.parse

BUCKET = "backups"
# Smaller objects are never delayed.
LARGE_BYTES = 200_000
MODIFIED = "Thu, 01 Jan 2026 00:00:00 GMT"


class ObjectStore(http.server.ThreadingHTTPServer):
    """A context manager for a store with one bucket. It does not check signatures."""

    def __init__(self, has_conditional_writes=True):
        super().__init__(("127.0.0.1", 0), Handler)
        self.has_conditional_writes, self.objects = has_conditional_writes, {}
        # The time that the first of each kind of `transfers` takes.
        self.transfer_seconds = 0
        # The method of each transfer of a large object, and whether its URL was presigned.
        self.transfers = []
        self.environment = {
            "AWS_ENDPOINT": f"http://127.0.0.1:{self.server_port}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": "tester",
            "AWS_SECRET_ACCESS_KEY": "harmless",
        }

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    @property
    def key(self):
        return urllib.parse.urlsplit(self.path).path.removeprefix(f"/{BUCKET}").lstrip("/")

    def parts(self, size):
        """Yields the ranges in which a body is transferred, each after its share of the delay."""
        if size < LARGE_BYTES:
            yield 0, size
            return
        kind = (self.command, "X-Amz-Signature" in self.path)
        seconds = 0 if kind in self.server.transfers else self.server.transfer_seconds
        self.server.transfers.append(kind)
        for part in range(100):
            time.sleep(seconds / 100)
            yield size * part // 100, size * (part + 1) // 100

    def body(self):
        size = int(self.headers["Content-Length"])
        return b"".join(self.rfile.read(end - start) for start, end in self.parts(size))

    def respond(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.send_header("ETag", '"tag"')
        self.send_header("Last-Modified", MODIFIED)
        self.end_headers()
        if self.command != "HEAD":
            for start, end in self.parts(len(body)):
                self.wfile.write(body[start:end])

    def do_PUT(self):
        body, is_conditional = self.body(), "If-None-Match" in self.headers
        if is_conditional and not self.server.has_conditional_writes:
            return self.respond(501)
        if is_conditional and self.key in self.server.objects:
            return self.respond(412)
        self.server.objects[self.key] = body
        return self.respond(200)

    def do_HEAD(self):
        found = self.server.objects.get(self.key)
        return self.respond(404) if found is None else self.respond(200, found)

    def do_GET(self):
        if self.key:
            return self.do_HEAD()
        query = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)
        prefix, entries = query.get("prefix", [""])[0], {}
        for key, value in sorted(self.server.objects.copy().items()):
            name, slash, _ = key.removeprefix(prefix).partition("/")
            if key.startswith(prefix):
                entries[name] = (
                    f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"
                    if slash
                    else f"<Contents><Key>{key}</Key><Size>{len(value)}</Size>"
                    "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                )
        listing = "".join(sorted(entries.values()))
        return self.respond(200, f"<ListBucketResult>{listing}</ListBucketResult>".encode())

    def do_POST(self):
        """Deletes objects."""
        keys = re.findall("<Key>(.*?)</Key>", self.body().decode())
        for key in keys:
            self.server.objects.pop(key, None)
        deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
        self.respond(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())

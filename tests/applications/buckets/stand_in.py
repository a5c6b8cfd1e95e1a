"""A stand-in for an S3 server, with the dangerous habits of real ones.

It resolves `..`, lists directories, ignores `If-Range` and names private data in its errors. It
checks the key ID but not the signature, which test_servers.py covers.
"""

from __future__ import annotations

import contextlib
import posixpath
import re
import threading
import time
import zlib
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

KEY_ID, SECRET = "GK" + "1" * 24, "2" * 64


class StandIn(ThreadingHTTPServer):
    """The server. The next requests get the `errors`, each a status and an S3 error code."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.objects: dict[str, tuple[bytes, str]] = {}
        self.requests: list[tuple[str, set[str]]] = []
        self.errors: list[tuple[int, str]] = []
        self.key_id, self.skew_s = KEY_ID, 0

    def put(self, path: str, body: bytes, cache_control: str) -> None:
        """Store an object at `BUCKET/KEY`."""
        self.objects[f"/{path}"] = body, cache_control


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: StandIn

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        self.server.requests.append((self.path, {name.lower() for name in self.headers}))
        path = posixpath.normpath(unquote(self.path))
        if self.server.errors:
            self._send_error(*self.server.errors.pop(0))
        elif f"={self.server.key_id}/" not in self.headers["authorization"]:
            self._send_error(403, "InvalidAccessKeyId")
        elif "?" in self.path or self.path.endswith("/") or path.count("/") == 1:
            self._send(200, b"<?xml?><ListBucketResult>PRIVATE", {})
        elif path in self.server.objects:
            self._send_object(*self.server.objects[path])
        else:
            self._send_error(404, "NoSuchKey")

    def _send_object(self, body: bytes, cache_control: str) -> None:
        headers = {"ETag": f'"{zlib.crc32(body)}"', "Accept-Ranges": "bytes"}
        if self.path.endswith(".jpg"):  # S3's default for an object without a type.
            headers["Content-Type"] = "binary/octet-stream"
        if cache_control:
            headers["Cache-Control"] = cache_control
        found = re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("range", ""))
        if self.headers["if-none-match"] == headers["ETag"]:
            self._send(304, body, headers)
        elif self.headers["if-match"] not in (None, headers["ETag"]):
            self._send_error(412, "PreconditionFailed")
        elif found is None:
            self._send(200, body, headers)
        elif (first := int(found[1])) >= len(body):
            self._send_error(416, "InvalidRange")
        else:
            part = body[first : int(found[2] or len(body)) + 1]
            headers["Content-Range"] = f"bytes {first}-{first + len(part) - 1}/{len(body)}"
            self._send(206, part, headers)

    def _send_error(self, status: int, code: str) -> None:
        self._send(status, f"<?xml?><Code>{code}</Code>PRIVATE {KEY_ID}".encode(), {})

    def _send(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        self.send_header("Date", self.date_time_string(time.time() + self.server.skew_s))
        self.send_header("Content-Length", str(len(body)))
        self.send_header("x-amz-meta-owner", "PRIVATE")
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "GET" and status != 304:
            self.wfile.write(body)


@contextlib.contextmanager
def run_stand_in(port: int = 0) -> Iterator[StandIn]:
    """Run the server in a thread."""
    with StandIn(port) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()

"""A site with dictionary compression on real nodes, and a client that decodes its deltas."""

from __future__ import annotations

import contextlib
import functools
import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.applications.differential.deployment import Deployment
from tests.applications.differential.messages import Response, offer_dictionary
from tests.applications.differential.sites import write_files
from tests.support.node_process import ServedNode, request, wait_until
from tests.support.ports import reserve_ports
from tests.support.program import SOURCES
from tests.support.recording_origin import RecordingOrigin, build_response

FRESH = b"Cache-Control: max-age=600"
HTML, SCRIPT = b"Content-Type: text/html", b"Content-Type: text/javascript"
BROWSER = {"host": "site.test", "accept-encoding": "gzip, deflate, br, zstd"}
STAFF_ADDRESS = "127.0.0.9"
RULES = {
    "dictionary_compression": True,
    "prediction": False,
    "compression": {"encodings": ["zstd", "br", "gzip"]},
    "access": [
        {"path": ["/staff/*"], "allow": [f"{STAFF_ADDRESS}/32"]},
        {"path": ["/password/*"], "password_file": "password"},
    ],
    "bypass": [{"path": ["/members/*"], "cookies": ["guest"]}],
    "rate_limit": [{"path": ["/limited.js"], "rate": "1/h", "burst": 1, "applies_to": "misses"}],
    "cors": {"origins": ["https://app.test"]},
    "ttl": [{"path": ["/blog/*"], "ttl": "10m"}],
}


@functools.lru_cache(maxsize=32)
def make_body(version: str, size_bytes: int = 20_000) -> bytes:
    """Return text that compresses poorly, and differs from its other versions in one place."""
    common = random.Random(0).randbytes(size_bytes // 2).hex()
    return f"{common[:500]}<{version}>{common[500:]}".encode()


@dataclass
class Site:
    origin: RecordingOrigin
    cluster: Deployment

    @property
    def node(self) -> ServedNode:
        return self.cluster.nodes[1]

    def publish(self, path: str, *lines: bytes, size_bytes: int = 20_000) -> bytes:
        """Give the origin a unique body for `path`, by default as a script, and return it."""
        body = make_body(path, size_bytes)
        self.origin.responses[path.encode()] = build_response(body, *(lines or (FRESH, SCRIPT)))
        return body

    def get(
        self, path: str, dictionary: bytes = b"", *, client: str = "", node: int = 1, **more: str
    ) -> Response:
        """Send a browser's request. `more` are headers, with underscores for hyphens."""
        headers = BROWSER | (offer_dictionary(dictionary) if dictionary else {})
        headers |= {name.replace("_", "-"): value for name, value in more.items()}
        edge = self.cluster.nodes[node].edge
        status, received, body = request(edge, "GET", path, headers=headers, client=client)
        return Response(status, received, encoded_body=bytearray(body), dictionary=dictionary)

    def add_dictionary(self, path: str, *, size_bytes: int = 20_000, client: str = "") -> bytes:
        """Publish a script, and wait until it and all earlier responses are dictionaries."""
        body = self.publish(path, size_bytes=size_bytes)
        wait_until(lambda: self.get(path, body, client=client).coding == "dcz", "a dictionary")
        return body


@contextlib.contextmanager
def run_site(directory: Path, node_count: int, **edge_settings: object) -> Iterator[Site]:
    write_files(directory)
    with RecordingOrigin() as origin, contextlib.ExitStack() as stack:
        table = {
            "hosts": ["site.test", "other.test", "localhost"],
            "origins": [origin.url],
            "forward_auth": [
                {"path": ["/sso/*"], "url": origin.url, "cache": True},
                {"path": ["/account/*"], "url": origin.url, "copy_headers": ["X-User"]},
            ],
            **RULES,
        }
        cluster = Deployment(directory / "node.toml", [table], **edge_settings)
        cluster.start(stack, SOURCES, reserve_ports(node_count))
        yield Site(origin, cluster)

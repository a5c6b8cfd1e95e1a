"""A shared node in front of a recording origin, used as the target of attack tests."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.engine.engine_driver import Client, Response
from tests.support.node_process import ServedNode, served
from tests.support.recording_origin import RecordingOrigin

HOST = b"Host: site.test\r\n"
LOCAL = b"Host: localhost\r\n"
FRESH = b"Cache-Control: max-age=600"
OBJECTS_ON_ALL_HOSTS = ("--set", "objects.hosts=*")
_numbers = itertools.count()


def is_hit(response: Response) -> bool:
    """Whether the response came from the cache."""
    return (response.get(b"Cache-Status") or b"").startswith(b"NeuroCache; hit")


class Target:
    """A node under attack and its origin, with assertions for their invariants."""

    def __init__(self, node: ServedNode, origin: RecordingOrigin) -> None:
        self.node = node
        self.origin = origin

    def client(self) -> Client:
        """Open a raw connection to the edge."""
        return Client(self.node.edge.port)

    def send_raw(self, data: bytes, *, is_head: bool = False) -> Response:
        """Send raw bytes on a new connection and return the response."""
        client = self.client()
        try:
            client.send(data)
            return client.read_response(is_head=is_head)
        finally:
            client.close()

    def get(
        self, path: bytes, *lines: bytes, method: bytes = b"GET", host: bytes = HOST
    ) -> Response:
        """Send a plain request on a new connection."""
        head = method + b" " + path + b" HTTP/1.1\r\n" + host
        return self.send_raw(
            head + b"".join(line + b"\r\n" for line in lines) + b"\r\n", is_head=method == b"HEAD"
        )

    def fresh_path(self, name: str) -> bytes:
        """Return a path that no other test uses."""
        return f"/{name}-{next(_numbers)}".encode()

    @contextlib.contextmanager
    def nothing_arrives(self) -> Iterator[None]:
        """Assert that nothing sent inside the block reaches the origin.

        The node handles requests in arrival order. Once a later request has come through, an
        earlier one has either arrived or never will.
        """
        before = self.origin.byte_count
        yield
        assert self.get(b"/fence").status == 200
        fence = self.origin.requests[-1]
        size = len(b"GET /fence HTTP/1.1\r\n\r\n")
        size += sum(len(name) + 2 + len(value) + 2 for name, value in fence.lines)
        assert self.origin.byte_count - before == size, "bytes of the attack reached the origin"

    def assert_rejected(self, data: bytes, *statuses: int) -> None:
        """Assert that `data` gets one complete error response and a closed connection.

        Nothing may reach the origin, although a valid request is pipelined after it.
        """
        with self.nothing_arrives():
            client = self.client()
            client.send(data + b"GET /smuggled HTTP/1.1\r\n" + HOST + b"\r\n")
            response = client.read_response()
            assert response.status in statuses, data
            assert response.get(b"Connection") == b"close", data
            client.assert_closed()
            client.close()
        assert self.origin.count(b"/smuggled") == 0


@pytest.fixture(scope="session")
def _target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with (
        RecordingOrigin() as origin,
        served(
            tmp_path_factory.mktemp("edge"),
            "--origin",
            origin.url,
            "--local-writes",
            *OBJECTS_ON_ALL_HOSTS,
        ) as node,
    ):
        yield Target(node, origin)


@pytest.fixture
def target(_target: Target) -> Iterator[Target]:
    """Yield the shared node, and check afterwards that it is still healthy."""
    _target.origin.responses.clear()
    yield _target
    assert _target.node.process.poll() is None, "the node has died"
    assert _target.origin.faults == []
    errors = [line for line in _target.node.log() if line.get("level") in ("error", "critical")]
    assert errors == []


@pytest.fixture
def start_target(tmp_path: Path) -> Callable[..., contextlib.AbstractContextManager[Target]]:
    """Return a factory for attacks that need a node with custom options."""

    @contextlib.contextmanager
    def start(*args: str, **options: Any) -> Iterator[Target]:
        with (
            RecordingOrigin() as origin,
            served(
                tmp_path, "--origin", origin.url, *OBJECTS_ON_ALL_HOSTS, *args, **options
            ) as node,
        ):
            yield Target(node, origin)
            assert origin.faults == []
            assert node.process.poll() is None, "the node has died"

    return start

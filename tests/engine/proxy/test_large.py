"""A 100 MB body through a real node: joined midway, byte-exact, and with bounded buffers."""

from __future__ import annotations

import hashlib
import http.client
import threading
from pathlib import Path

import pytest

from tests.support.node_process import served, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

MIB = 1 << 20
BODY_BYTES = 104 * MIB + 12_345
TOO_LARGE_BYTES = 130 * MIB
JOINED_AT = 40 * MIB
READERS = 4
BLOCK = b"".join(hashlib.sha256(b"large%d" % at).digest() for at in range(2048))


def piece_of(offset: int, length: int) -> bytes:
    """Return position-dependent bytes: a block that is rotated by one on each repetition."""
    data = bytearray()
    while len(data) < length:
        turn, at = divmod(offset + len(data), len(BLOCK))
        shift = (at + turn) % len(BLOCK)
        data += BLOCK[shift : shift + min(length - len(data), len(BLOCK) - at)]
    return bytes(data)


def start_origin() -> RecordingOrigin:
    """Start an origin that holds its response for `/large` halfway."""
    origin = RecordingOrigin()

    def respond(request: RecordedRequest) -> None:
        length = TOO_LARGE_BYTES if request.target == b"/too-large" else BODY_BYTES
        head = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\n"
        request.send(head + b"Content-Length: %d\r\n\r\n" % length)
        for offset in range(0, length, MIB):
            if offset == JOINED_AT and request.target == b"/large":
                origin.hold()
            request.send(piece_of(offset, min(MIB, length - offset)))

    origin.default = respond
    return origin


class Reader(threading.Thread):
    """Thread that reads one response in chunks and verifies each."""

    def __init__(self, address: tuple[str, int], path: str) -> None:
        super().__init__(daemon=True)
        self.address, self.path = address, path
        self.received = 0
        self.is_right = True
        self.start()

    def run(self) -> None:
        connection = http.client.HTTPConnection(*self.address, timeout=200)
        connection.request("GET", self.path)
        response = connection.getresponse()
        while data := response.read(MIB):
            self.is_right &= data == piece_of(self.received, len(data))
            self.received += len(data)
        connection.close()


@pytest.mark.slow
def test_large_body_is_joined_midway_and_stored_whole(tmp_path: Path) -> None:
    origin = start_origin()
    args = ("--memory", "256MiB", "--set", "cache.object_bytes_max=120MiB", "--origin", origin.url)
    try:
        with served(tmp_path, *args) as node:
            address = (node.edge.host, node.edge.port)
            first = Reader(address, "/large")
            wait_until(lambda: first.received == JOINED_AT, "the first half")
            joined = [Reader(address, "/large") for _ in range(READERS - 1)]
            wait_until(lambda: min(r.received for r in joined) == JOINED_AT, "those who joined")
            assert node.read_metric("buffer_bytes") < JOINED_AT
            origin.gate.set()
            for reader in (first, *joined):
                reader.join(200)
            later = Reader(address, "/large")
            later.join(200)
            for reader in (first, *joined, later):
                assert (reader.received, reader.is_right) == (BODY_BYTES, True)
            assert origin.request_counts == {"/large": 1}

            for count in (1, 2):
                passed = Reader(address, "/too-large")
                passed.join(200)
                assert (passed.received, passed.is_right) == (TOO_LARGE_BYTES, True)
                assert origin.request_counts["/too-large"] == count
            again = Reader(address, "/large")
            again.join(200)
            assert (again.received, again.is_right) == (BODY_BYTES, True)
            assert origin.request_counts["/large"] == 1
    finally:
        origin.close()

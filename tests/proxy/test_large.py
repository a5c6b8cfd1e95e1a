"""A 100 MB body through a real node: joined midway, byte-exact, and with bounded buffers."""

from __future__ import annotations

import hashlib
import http.client
import socket
import threading
from pathlib import Path

import pytest

from tests.nodes.node_process import served, wait_until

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


class SlowOrigin:
    """Origin that sends Content-Length and pauses its first response halfway until released."""

    def __init__(self) -> None:
        self.go_on = threading.Event()
        self.counts: dict[bytes, int] = {}
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as lines:
            target = lines.readline().split()[1]
            while lines.readline() not in (b"\r\n", b""):
                pass
            self.counts[target] = self.counts.get(target, 0) + 1
            length = TOO_LARGE_BYTES if target == b"/too-large" else BODY_BYTES
            head = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nConnection: close\r\n"
            connection.sendall(head + b"Content-Length: %d\r\n\r\n" % length)
            for offset in range(0, length, MIB):
                if offset == JOINED_AT and target == b"/large":
                    self.go_on.wait(100)
                connection.sendall(piece_of(offset, min(MIB, length - offset)))

    def close(self) -> None:
        self.go_on.set()
        self._listener.close()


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
    origin = SlowOrigin()
    args = ("--memory", "256MiB", "--set", "cache.object_bytes_max=120MiB", "--origin", origin.url)
    try:
        with served(tmp_path, *args) as node:
            address = (node.edge.host, node.edge.port)
            first = Reader(address, "/large")
            wait_until(lambda: first.received == JOINED_AT, "the first half")
            joined = [Reader(address, "/large") for _ in range(READERS - 1)]
            wait_until(lambda: min(r.received for r in joined) == JOINED_AT, "those who joined")
            assert node.read_metric("buffer_bytes") < JOINED_AT
            origin.go_on.set()
            for reader in (first, *joined):
                reader.join(200)
            later = Reader(address, "/large")
            later.join(200)
            for reader in (first, *joined, later):
                assert (reader.received, reader.is_right) == (BODY_BYTES, True)
            assert origin.counts == {b"/large": 1}

            for count in (1, 2):
                passed = Reader(address, "/too-large")
                passed.join(200)
                assert (passed.received, passed.is_right) == (TOO_LARGE_BYTES, True)
                assert origin.counts[b"/too-large"] == count
            again = Reader(address, "/large")
            again.join(200)
            assert (again.received, again.is_right) == (BODY_BYTES, True)
            assert origin.counts[b"/large"] == 1
    finally:
        origin.close()

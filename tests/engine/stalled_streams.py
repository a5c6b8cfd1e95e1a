"""HTTP/2 streams without flow control credit, which keep cached objects pinned."""

from __future__ import annotations

import time
from itertools import count

from neuro.errors import SlabFull
from tests.engine.engine_driver import WAIT_S, EngineDriver
from tests.engine.protocols.http2_client import WINDOW_UPDATE, Http2Client, frame

MIB = 1 << 20
INITIAL_WINDOW = 4
NO_WINDOW = {INITIAL_WINDOW: 0}
"""Settings that allow no body bytes to be sent (RFC 9113 section 6.5.2)."""


def connect(driver: EngineDriver, settings: dict[int, int] | None = None) -> Http2Client:
    client = Http2Client(driver.engine.port, settings=settings)
    driver.clients.append(client)
    return client


def store(driver: EngineDriver, path: str, size: int) -> None:
    """Store an object as soon as space is available, and fail if that takes too long."""
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            driver.put(path, bytes(size))
        except SlabFull:
            assert time.monotonic() < deadline, "no space was freed"
            time.sleep(0.01)
        else:
            return


def open_windows(client: Http2Client, stream: int, size: int) -> None:
    """Grant `size` more bytes of flow control window."""
    for one in (0, stream):
        client.send(frame(WINDOW_UPDATE, 0, one, size.to_bytes(4, "big")))


def replace_all(driver: EngineDriver, wanted: str, *, cuts: bool = True) -> None:
    """Store a full slab's worth of objects while requesting one URL continuously.

    Args:
        cuts: Stop once a client has been disconnected to free space.
    """
    reader = driver.client()
    deadline = time.monotonic() + WAIT_S
    for number in count():
        if number >= 128 and (not cuts or driver.stats()["timeouts_send"] != 0):
            break
        assert time.monotonic() < deadline, "no client was disconnected"
        store(driver, f"/new{number}", MIB // 4)
        reader.get(wanted)
        assert reader.read_response().status == 200

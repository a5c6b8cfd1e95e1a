"""Hits that span event loop iterations: slow readers and concurrent eviction."""

from __future__ import annotations

import contextlib
import os
import random
import threading

import pytest

from neuro.errors import SlabFull
from tests.engine.engine_driver import FRESH, HOST, Client, EngineDriver
from tests.support.node_process import wait_until


@pytest.mark.slow
def test_slow_reader_gets_exact_bytes_while_its_object_is_replaced_and_evicted() -> None:
    with EngineDriver(arena_bytes=24 << 20) as driver:
        body = driver.put("/a", os.urandom(4 << 20))
        client = driver.client(receive_bytes=8192)
        client.get("/a")
        head = client.read_head()
        assert head.status == 200
        driver.put("/a", b"replaced")
        for i in range(60):
            try:
                driver.put(f"/other{i}", os.urandom(900_000))
            except SlabFull:
                pytest.fail("one pinned object must not fill the slab")
        stats = driver.slab.stats()
        assert stats["evictions"]
        received = bytearray()
        while len(received) < len(body):
            received += client.socket.recv(100_000) if not client.buffer else client.buffer
            client.buffer = b""
        assert bytes(received) == body


@pytest.mark.slow
def test_bytes_are_right_while_objects_are_filled_evicted_and_deleted() -> None:
    """Each body repeats its own key, so a single foreign byte is detected."""
    sizes = [10, 5_000, 20_000, 150_000, 1_200_000]

    def body_of(number: int) -> bytes:
        unit = b"<%06d>" % number
        return unit * (sizes[number % len(sizes)] // len(unit) + 1)

    failures: list[str] = []
    stop = threading.Event()

    def read(port: int, seed: int) -> None:
        generator = random.Random(seed)
        client = Client(port)
        try:
            while not stop.is_set():
                number = generator.randrange(120)
                client.get(f"/{number}")
                response = client.read_response()
                if response.body != body_of(number):
                    failures.append(f"{number}: {response.body[:50]!r}")
                    return
        except (OSError, AssertionError) as error:
            if not stop.is_set():
                failures.append(repr(error))
        finally:
            client.close()

    generator = random.Random(1)
    with EngineDriver(arena_bytes=16 << 20, thread_count=2) as driver:
        driver.origin.default = lambda request: request.respond(
            body_of(int(request.target[1:])), FRESH
        )
        readers = [threading.Thread(target=read, args=(driver.engine.port, i)) for i in range(4)]
        for reader in readers:
            reader.start()
        for _ in range(1500):
            number = generator.randrange(120)
            with contextlib.suppress(SlabFull):
                driver.put(f"/{number}", body_of(number))
            if generator.random() < 0.1:
                driver.slab.delete(f"http://{HOST}/{generator.randrange(120)}".encode())
        try:
            wait_until(lambda: failures or driver.stats()["hits_native"] > 100, "hits are served")
        finally:
            stop.set()
        for reader in readers:
            reader.join()
        assert failures == []
        assert driver.slab.stats()["evictions"]

"""The engine serves disk-resident objects over every protocol without blocking its threads."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from neuro._core.engine import OUTCOME_MISS
from neuro.engine.storage.async_slab_io import is_resident
from tests.engine.disk import kernel
from tests.engine.disk.small_memory_slab import count, noise, open_scarce, put_on_disk
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.http2_client import Http2Client
from tests.engine.protocols.quic_client import QuicClient
from tests.engine.slab.arena_file import change_in_memory
from tests.engine.slab.slab_driver import MIB, begin
from tests.support.certificates import make_certificate
from tests.support.node_process import wait_until

LENGTHS = (17_000, 70_000, 300_000, MIB, MIB + 1, 3_333_333)


@pytest.fixture
def driver(path: str) -> Iterator[EngineDriver]:
    with EngineDriver(slab=open_scarce(path), thread_count=2) as running:
        yield running


@pytest.mark.slow
def test_many_clients_at_once_get_their_bytes_from_the_disk_threads(driver: EngineDriver) -> None:
    bodies = put_on_disk(driver, *LENGTHS * 6)
    clients = [(driver.client(), name) for name in bodies for _ in range(2)]
    for client, name in clients:
        client.get(name)
    for client, name in clients:
        assert client.read_response().body == bodies[name]
    # Bytes that a serving thread read through the mapping would not be counted.
    assert count(driver.slab, "disk_read_bytes") > sum(map(len, bodies.values())) * 0.9
    driver.assert_not_forwarded()


def test_pipelined_ranges_keep_order_and_read_only_their_length(
    driver: EngineDriver,
) -> None:
    body = put_on_disk(driver, 8 * MIB)["/0"]
    client, before = driver.client(), count(driver.slab, "disk_read_bytes")
    ranges = [(5 * MIB, 1), (16_383, 2), (MIB - 5, 9_000), (7 * MIB, 40_000), (5 * MIB, 1)]
    for first, length in ranges:
        client.get("/0", f"Range: bytes={first}-{first + length - 1}")
    for first, length in ranges:
        assert client.read_response().body == body[first : first + length]
    assert count(driver.slab, "disk_read_bytes") - before == 9 * 16_384


@pytest.mark.slow
@pytest.mark.parametrize("length", [17_000, 100_000, 700_001, MIB])
def test_short_body_becomes_resident_on_its_second_request(
    driver: EngineDriver, length: int
) -> None:
    body, client = put_on_disk(driver, length)["/0"], driver.client()
    stored = driver.slab.acquire(f"http://{HOST}/0".encode())
    assert stored is not None
    for is_kept in (False, True):
        client.get("/0")
        assert client.read_response().body == body
        assert is_resident(stored, 0, length) is is_kept
    stored.release()


def test_stalled_reader_does_not_block_disk_reads(
    driver: EngineDriver,
) -> None:
    bodies = put_on_disk(driver, *[500_000] * 8)
    *unread, other, last = bodies
    stalled = Http2Client(driver.engine.port)
    driver.clients.append(stalled)
    stalled.opens_windows = False
    streams = [stalled.send_request(name) for name in unread]
    while not all(stalled.responses[stream].heads for stream in streams):
        stalled.read_frame()
    client = driver.client()
    client.get(other)
    assert client.read_response().body == bodies[other]
    stalled.close()
    wait_until(lambda: driver.engine.stats()["connections_open"] == 1, "it has left")
    client.get(last)
    assert client.read_response().body == bodies[last]


def test_memory_hits_and_head_requests_do_not_read_the_disk(driver: EngineDriver) -> None:
    put_on_disk(driver, MIB)
    body = driver.put("/hot", noise("hot", MIB))
    client, before = driver.client(), count(driver.slab, "disk_reads")
    client.get("/0", method="HEAD")
    assert client.read_response(is_head=True).status == 200
    client.get("/hot")
    assert client.read_response().body == body
    assert count(driver.slab, "disk_reads") == before


@pytest.mark.slow
def test_streams_of_http2_wait_for_the_disk_side_by_side(driver: EngineDriver) -> None:
    bodies = put_on_disk(driver, *LENGTHS)
    client = Http2Client(driver.engine.port)
    driver.clients.append(client)
    streams = {name: client.send_request(name) for name in bodies}
    assert {name: client.read_stream(one).body for name, one in streams.items()} == bodies


@pytest.mark.slow
def test_streams_of_http3_wait_for_the_disk_concurrently(driver: EngineDriver) -> None:
    driver.engine.set_certificates([make_certificate(HOST)])
    bodies = put_on_disk(driver, *LENGTHS[:4], scheme="https")
    client = QuicClient(driver.engine.port)
    driver.clients.append(client)  # type: ignore[arg-type]
    assert [response.body for response in client.get_all(bodies)] == list(bodies.values())


def test_pieces_that_python_names_come_from_the_disk(driver: EngineDriver) -> None:
    bodies = put_on_disk(driver, *LENGTHS)
    expected = b"".join(b"-" + body[5:] for body in bodies.values())
    client = driver.client()
    client.get("/cache/pieces")
    request = driver.next_request().request
    driver.engine.respond(request, 200, b"", length=len(expected), outcome=OUTCOME_MISS)
    for name, body in bodies.items():
        stored = driver.slab.acquire(f"http://{HOST}{name}".encode())
        assert stored is not None
        driver.engine.write(request, b"-")
        driver.engine.write_object(request, stored.handle, 5, len(body) - 5)
        stored.release()
    driver.engine.finish(request)
    assert client.read_response().body == expected


@pytest.mark.slow
def test_bodies_still_come_where_heads_have_all_the_memory_that_they_may(path: str) -> None:
    with EngineDriver(slab=open_scarce(path, memory_bytes=8 * MIB)) as driver:
        body = driver.put("/clip", noise("clip", 6 * MIB))
        while count(driver.slab, "head_bytes") < 4 * MIB:
            begin(
                driver.slab, b"%d" % count(driver.slab, "fills"), 0, bytes(950)
            ).publish().release()
        for number in range(9):  # Use as many size classes as may have a slab page.
            driver.put("/" + "x" * (60 << number), b"")
        begin(driver.slab, b"long", 0, meta=bytes(30_000)).publish().release()
        assert count(driver.slab, "head_bytes") == 6 * MIB
        client, before = driver.client(), count(driver.slab, "disk_read_bytes")
        client.get("/clip")
        assert client.read_response().body == body
        assert count(driver.slab, "disk_read_bytes") - before < 2 * len(body)


@pytest.mark.slow
def test_clients_that_leave_while_the_disk_reads_leave_no_pin(driver: EngineDriver) -> None:
    bodies = put_on_disk(driver, *[MIB] * 20)
    for name in bodies:
        client = driver.client()
        client.get(name)
        client.close()
    client = driver.client()
    client.get("/19")
    assert client.read_response().body == bodies["/19"]


@pytest.mark.parametrize("length", [MIB // 2, 2 * MIB])
@pytest.mark.slow
def test_read_error_aborts_one_response_and_drops_the_object(
    driver: EngineDriver, path: str, length: int
) -> None:
    driver.put("/small", b"small")
    body = put_on_disk(driver, length)["/0"]
    with Path(path).open("rb") as file:
        at = file.read(8 * MIB).index(body[length // 2 :][:32])
    os.truncate(path, at)
    client = driver.client()
    client.get("/0")
    client.read_head()
    assert body[: length // 2].startswith(client.read_rest())
    os.truncate(path, 96 * MIB)
    assert driver.slab.acquire(f"http://{HOST}/0".encode()) is None
    assert count(driver.slab, "disk_errors") > 0
    client = driver.client()
    client.get("/small")
    assert client.read_response().body == b"small"


@pytest.mark.slow
def test_unverified_body_is_not_sent_before_its_check(path: str) -> None:
    with EngineDriver(slab=open_scarce(path)) as driver:
        bodies = put_on_disk(driver, 500_000, 500_000)
    change_in_memory(path, bodies["/1"][-32:])
    kernel.reclaim(path)
    with EngineDriver(slab=open_scarce(path)) as driver:
        for name, expected in (("/0", bodies["/0"]), ("/1", b"")):
            client = driver.client()
            client.get("/cache/a", "Connection: close")
            # Python is expected to verify it, but this test does not.
            requested = driver.next_request()
            stored = driver.slab.acquire(f"http://{HOST}{name}".encode())
            assert stored is not None
            driver.engine.respond(
                requested.request,
                200,
                b"",
                length=500_000,
                outcome=OUTCOME_MISS,
                object_handle=stored.handle,
            )
            stored.release()
            client.read_head()
            assert client.read_rest() == expected
            driver.next_any()

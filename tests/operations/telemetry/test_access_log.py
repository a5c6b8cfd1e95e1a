"""Tests of decoding the engine's access records, and of writing and following the log."""

from __future__ import annotations

import asyncio
import json
import struct
from pathlib import Path

import pytest

from neuro.telemetry.access_log import BATCHES_MAX, AccessLog, Batch
from neuro.telemetry.access_log_format import (
    PENDING_MAX,
    RECORD_BYTES,
    SERIAL_UNLOGGED,
    AccessJoiner,
    AccessLine,
    anonymize_client,
    format_combined,
    format_json,
)
from neuro.telemetry.access_log_tail import AccessTap, LineFilter, TapInvalid, parse_filter

NOON_US = 784_111_777_000_000  # Sun, 06 Nov 1994 08:49:37 GMT


def record(serial: int, status: int = 200, outcome: int = 0, body_bytes: int = 7) -> bytes:
    """nc_access: time, hash[2], client, bytes, object, duration, status, outcome, flags, serial."""
    return struct.pack(
        "=QQQQQQIHBBQ", NOON_US, 1, 2, 3, body_bytes, 5, 1_500, status, outcome, 0, serial
    )


def text(serial: int, target: bytes = b"/a?b", agent: bytes = b"curl/8") -> bytes:
    """nc_access_text, and the texts behind it."""
    parts = (b"GET", target, b"a.test", b"http://r/", agent)
    length = 48 + sum(map(len, parts))
    lengths = [len(part) for part in parts[1:]]
    head = struct.pack(
        "=QQIHHHHBBBB16s", serial, NOON_US, length, *lengths, 3, 1, 4, 0, bytes([192, 0, 2, 7])
    )
    return head + b"".join(parts)


def test_a_record_has_the_size_of_a_cache_line() -> None:
    assert RECORD_BYTES == 64


def test_combined_line_ends_with_cache_status_reason_duration_and_host() -> None:
    (line,) = AccessJoiner().join(record(1, 404, 1), text(1), {1: "no-freshness-no-validator"})
    assert format_combined(line) == (
        '192.0.2.7 - - [06/Nov/1994:08:49:37 +0000] "GET /a?b HTTP/1.1" 404 7 "http://r/" "curl/8" '
        "MISS no-freshness-no-validator 0.001500 a.test"
    )


def test_json_line_has_the_same_data() -> None:
    (line,) = AccessJoiner().join(record(1), text(1), {})
    document = json.loads(format_json(line))
    assert (document["cache"], document["reason"], document["host"]) == ("HIT", "fresh", "a.test")
    assert (document["ts"], document["duration_s"]) == ("1994-11-06T08:49:37.000Z", 0.0015)


def test_a_duration_beyond_the_record_is_told_by_the_clock() -> None:
    hours = record(1)[:48] + struct.pack("=I", (1 << 32) - 1) + record(1)[52:]
    late = struct.pack("=Q", NOON_US + 7_200_000_000) + hours[8:]
    (line,) = AccessJoiner().join(late, text(1), {})
    assert line.duration_us == 7_200_000_000


def test_no_client_writes_lines_or_quotes_of_its_own() -> None:
    agent = b'x" 200 1\n127.0.0.1 - - \xff\\'
    (line,) = AccessJoiner().join(record(1), text(1, agent=agent), {})
    written = format_combined(line)
    assert "\n" not in written
    assert r'"x\x22 200 1\x0a127.0.0.1 - - \xff\x5c"' in written
    assert "\n" not in format_json(line)


def test_signatures_are_not_logged() -> None:
    target = b"/clip?nc_key=k&nc_signature=secret"
    (line,) = AccessJoiner().join(record(1), text(1, target=target), {})
    assert line.target == "/clip?nc_key=k&nc_signature=..."


def test_texts_wait_for_their_records_in_any_number_of_batches() -> None:
    joiner = AccessJoiner()
    assert list(joiner.join(b"", text(1) + text(2), {2: "stale"})) == []
    (second,) = joiner.join(record(2, outcome=3), b"", {})
    assert (second.cache_status, second.reason) == ("STALE", "stale")
    (first,) = joiner.join(record(1) + record(SERIAL_UNLOGGED), b"", {})
    assert first.target == "/a?b"
    assert joiner.lost == 0


def test_a_request_that_could_not_be_read_still_has_a_line() -> None:
    (line,) = AccessJoiner().join(record(0, 400, 6, 0), b"", {})
    assert format_combined(line).startswith(
        '- - - [06/Nov/1994:08:49:37 +0000] "-" 400 - "-" "-" ERROR'
    )


def test_texts_without_a_record_do_not_accumulate() -> None:
    joiner = AccessJoiner()
    for serial in range(1, PENDING_MAX + 10):
        list(joiner.join(b"", text(serial), {}))
    assert list(joiner.join(record(1), b"", {})) == []
    assert joiner.lost == 1
    assert len(list(joiner.join(record(PENDING_MAX), b"", {}))) == 1


def test_addresses_can_be_shortened() -> None:
    assert anonymize_client("192.0.2.7", "full") == "192.0.2.7"
    assert anonymize_client("192.0.2.7", "network") == "192.0.2.0"
    assert anonymize_client("2001:db8:1:2::3", "network") == "2001:db8:1::"
    assert anonymize_client("192.0.2.7", "none") == ""


async def test_file_is_reopened_after_rotation(tmp_path: Path) -> None:
    file = tmp_path / "access.log"
    batches: list[Batch] = []
    empty: Batch = (b"", b"", {})
    log = AccessLog(lambda: batches.pop(0) if batches else empty, log_format="json", file=file)
    batches.append((record(1), text(1), {}))
    log.start()
    async with asyncio.timeout(30):
        while not file.read_bytes():
            await asyncio.sleep(0.01)
    file.rename(tmp_path / "access.log.1")
    log.reopen()
    batches.append((record(2), text(2, target=b"/second"), {}))
    log.stop()
    assert json.loads(file.read_text())["target"] == "/second"
    assert json.loads((tmp_path / "access.log.1").read_text())["target"] == "/a?b"
    assert log.stats()["lines"] == 2


async def test_a_stuck_disk_costs_lines_and_nothing_else() -> None:
    log = AccessLog(lambda: (record(0), b"", {}), log_format="json", file=None)
    for _ in range(BATCHES_MAX + 5):
        log._enqueue_batch()
    assert log.stats()["batches_dropped"] == 5


# -- Followers of the access log: what they get, what they lose, how many there may be.


def line(target: str = "/", *, host: str = "h", status: int = 200, word: str = "HIT") -> AccessLine:
    return AccessLine(0, "", "GET", target, host, "HTTP/1.1", "", "", status, 0, 0, word, "fresh")


async def take(tap_listener: object, count: int) -> tuple[list[str], int]:
    got: list[str] = []
    lost_all = 0
    async with asyncio.timeout(30):
        async for lines, lost in tap_listener.follow(5.0):  # type: ignore[attr-defined]
            got += [item.target for item in lines]
            lost_all += lost
            if len(got) >= count:
                break
    return got, lost_all


async def test_a_follower_gets_what_it_wants_from_then_on() -> None:
    tap = AccessTap()
    tap.offer([line("/before")])
    wanted = parse_filter(
        {"status": "4xx", "path": "/a*", "cache_status": "miss", "host": "H"}, str.__eq__
    )
    listener = tap.subscribe(wanted)
    lines = [
        *(line("/a1", status=404, word="MISS"), line("/a2", status=200, word="MISS")),
        *(line("/b", status=404, word="MISS"), line("/a3", status=404, word="HIT")),
        *(line("/a4", status=404, word="MISS", host="g"), line("/a5", status=410, word="MISS")),
    ]
    await asyncio.to_thread(tap.offer, lines)
    assert await take(listener, 2) == (["/a1", "/a5"], 0)


async def test_a_slow_follower_loses_lines_and_is_told_how_many() -> None:
    tap = AccessTap(lines_max=3)
    listener = tap.subscribe(LineFilter())
    await asyncio.to_thread(tap.offer, [line(str(number)) for number in range(10)])
    got, lost = await take(listener, 3)
    assert (got, lost) == (["0", "1", "2"], 7)
    await asyncio.to_thread(tap.offer, [line("next")])
    assert await take(listener, 1) == (["next"], 0)


async def test_subscriber_count_is_limited_and_slots_are_freed() -> None:
    tap = AccessTap(subscribers_max=1)
    first = tap.subscribe(LineFilter())
    with pytest.raises(TapInvalid):
        tap.subscribe(LineFilter())
    tap.unsubscribe(first)
    tap.subscribe(LineFilter())


@pytest.mark.parametrize("words", [{"status": "20"}, {"status": "abc"}, {"colour": "1"}])
def test_a_filter_that_cannot_be_read_is_rejected(words: dict[str, str]) -> None:
    with pytest.raises(TapInvalid):
        parse_filter(words, str.__eq__)

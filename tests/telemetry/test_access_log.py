"""Tests of writing and following the access log."""

from __future__ import annotations

import asyncio
import fcntl
import io
import json
import os
import re
import select
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi import calls
from neuro.config.sections.log import LogConfig
from neuro.engine.access_log import AccessLogWriter
from neuro.features.learning.sessions.access_log_parser import AccessLogReader
from neuro.server.access_log_controller import AccessLogController
from neuro.telemetry.access_log_tail import AccessTap, LineFilter, TapInvalid, parse_filter
from neuro.telemetry.access_records import anonymize_client
from neuro.util.linux_process import memfd_create
from tests.engine.engine_driver import HOST, EngineDriver, listen_settings
from tests.support.access_log import capture_log
from tests.support.edge import poll_until, run_edge
from tests.support.lifecycle import enter_service, exit_service
from tests.support.node_process import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.scripted_origin import ScriptedOrigin

MFD_ALLOW_SEALING, F_ADD_SEALS, F_SEAL_GROW = 2, 1033, 4
"""Not every build of Python has these constants."""


@contextmanager
def run_logging(every: int = 1, **options: Any) -> Iterator[tuple[EngineDriver, AccessLogWriter]]:
    with EngineDriver(
        access_text_bytes=1 << 18, text_every=every, trusted=["127.0.0.1"], **options
    ) as driver:
        driver.put("/a")
        yield driver, AccessLogWriter(driver.engine)


def get_hits(driver: EngineDriver, count: int, *headers: str) -> None:
    client = driver.client()
    for _ in range(count):
        client.get("/a", *headers)
        assert client.read_response().status == 200


def test_combined_line_ends_with_cache_status_reason_duration_and_host() -> None:
    with run_logging() as (driver, writer), capture_log(writer) as log:
        client = driver.client()
        client.get(
            "/cache/b?nc_signature=secret&k", "Referer: http://r/?u=%3Fnc_signature%3Dsecret"
        )
        request = driver.next_request().request
        get_hits(driver, 1, 'User-Agent: x" 200\t1 \xff\\')
        calls.set_log_reason(driver.engine, request, b"because")
        driver.respond_in_full(request, b"content")
        client.read_response()
        client.send(b"BROKEN\r\n\r\n")
        lines = log.read_lines(3)
    assert [re.sub(r"\[.* \+0000\]|\d+\.\d{6}", "T", each) for each in lines] == [
        r'127.0.0.1 - - T "GET /a HTTP/1.1" 200 5 "-" "x\x22 200\x091 \xff\x5c" HIT fresh T '
        + HOST,
        (
            '127.0.0.1 - - T "GET /cache/b?nc_signature=...&k HTTP/1.1" 200 7 '
            f'"http://r/?u=%3Fnc_signature=..." "-" MISS because T {HOST}'
        ),
        '127.0.0.1 - - T "-" 400 - "-" "-" ERROR bad-request T -',
    ]


@pytest.mark.parametrize("access_format", ["combined", "json"])
def test_every_byte_of_a_header_reads_back(access_format: str) -> None:
    agent = "".join(map(chr, (*range(0x21, 0x7F), 9, 0x20, *range(0x80, 0x100))))
    began_s = int(time.time())
    with run_logging() as (driver, writer), capture_log(writer, access_format=access_format) as log:
        get_hits(driver, 1, f"User-Agent: {agent}", "Accept-Language: de")
        [text], [entry] = log.read_lines(1), log.read_entries(1)
    [record] = AccessLogReader(io.BytesIO(text.encode()))
    assert (record.client, record.host, record.agent) == ("127.0.0.1", HOST, agent)
    assert began_s <= record.time_s <= time.time()
    assert (entry["user_agent"], entry["headers"]) == (agent, [["accept-language", "de"]])
    assert "accept-language" not in text


@pytest.mark.parametrize("mode", ["full", "network", "none"])
def test_log_masks_addresses_like_the_request_history(mode: str) -> None:
    addresses = ["192.0.2.7", "2001:db8:101:202::3"]
    with run_logging() as (driver, writer), capture_log(writer, access_clients=mode) as log:
        for address in addresses:
            get_hits(driver, 1, f"X-Forwarded-For: {address}")
        logged = [entry["client"] for entry in log.read_entries(2)]
    assert logged == [anonymize_client(address, mode) or None for address in addresses]


def test_stopping_writes_the_sampled_lines_of_all_threads() -> None:
    with run_logging(10, thread_count=2) as (driver, writer), capture_log(writer) as log:
        for _ in range(10):
            get_hits(driver, 10)
        driver.engine.stop()
        assert len(log.read_lines(0)) == 10


def test_full_disk_drops_and_counts_lines() -> None:
    with run_logging() as (driver, writer), Path("/dev/full").open("wb") as full:
        writer.configure(LogConfig(), full.fileno(), has_tail=False)
        get_hits(driver, 20)
        driver.wait_for_stat("text_dropped", 20)


@pytest.mark.parametrize("is_blocking", [True, False])
def test_blocked_pipe_drops_and_counts_lines_but_delays_no_request(is_blocking: bool) -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, is_blocking)
    with run_logging() as (driver, writer), os.fdopen(reading, "rb") as pipe:
        writer.configure(LogConfig(access_format="json"), writing, has_tail=False)
        os.close(writing)
        get_hits(driver, 1_000, "User-Agent: " + "a" * 1_000)
        with ThreadPoolExecutor() as pool:
            lines = pool.submit(pipe.readlines)
            driver.engine.stop()
        assert {json.loads(each)["target"] for each in lines.result()} == {"/a"}
        assert 0 < writer.count_dropped() == 1_000 - len(lines.result())


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.real_deadlines
def test_blocked_pipe_does_not_prevent_stopping() -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb"), os.fdopen(writing, "wb"), run_logging() as (driver, writer):
        writer.configure(LogConfig(), writing, has_tail=False)
        get_hits(driver, 1_000, "User-Agent: " + "a" * 1_000)
        driver.engine.stop()
        assert writer.count_dropped() > 0


def test_json_shows_utf_8_as_text_and_other_bytes_as_latin_1() -> None:
    text = "Café € 😀 \u2028"
    with run_logging() as (driver, writer), capture_log(writer, access_format="json") as log:
        get_hits(driver, 1, f"User-Agent: {text.encode().decode('latin-1')}\xe9 \xed\xa0\x80\xc3")
        assert json.loads(log.read_lines(1)[0])["user_agent"] == f"{text}é \xed\xa0\x80\xc3"


def test_writes_to_a_pipe_are_whole_lines_that_no_other_writer_can_split() -> None:
    reading, writing = socket.socketpair(type=socket.SOCK_SEQPACKET)  # It shows each write.
    with reading, writing, run_logging() as (driver, writer):
        reading.settimeout(30)
        writer.configure(LogConfig(), writing.fileno(), has_tail=False)
        get_hits(driver, 100, "User-Agent: " + "a" * 300)
        line_count = 0
        while line_count < 100:
            piece = reading.recv(1 << 17)
            assert len(piece) <= select.PIPE_BUF and piece.endswith(b"\n")
            line_count += piece.count(b"\n")


@pytest.mark.parametrize("earlier", [b"", b"an earlier line\n"])
def test_line_that_a_full_disk_has_cut_adds_nothing_to_the_next_file(
    earlier: bytes, tmp_path: Path
) -> None:
    file = tmp_path / "access.log"
    file.write_bytes(earlier)
    with (
        os.fdopen(memfd_create("full", MFD_ALLOW_SEALING), "wb") as full,
        file.open("ab") as rotated,
        run_logging() as (driver, writer),
    ):
        full.truncate(4_096)
        fcntl.fcntl(full, F_ADD_SEALS, F_SEAL_GROW)
        writer.configure(LogConfig(), full.fileno(), has_tail=False)
        get_hits(driver, 40, "User-Agent: " + "a" * 100)
        wait_until(writer.count_dropped, "the disk is full")
        writer.configure(LogConfig(), rotated.fileno(), has_tail=False)
        get_hits(driver, 1)
    assert file.read_bytes().startswith(earlier + b"127.0.0.1 ")


def test_blocked_thread_keeps_a_bounded_number_of_replaced_files() -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as pipe, run_logging() as (driver, writer):
        writer.configure(LogConfig(), writing, has_tail=False)
        get_hits(driver, 200, "User-Agent: " + "a" * 1_000)
        with pytest.raises(OSError, match="busy"):
            for _ in range(1_000):
                writer.configure(LogConfig(), writing, has_tail=False)
        os.close(writing)
        with ThreadPoolExecutor() as pool:
            pool.submit(pipe.read)  # This ends only when every duplicate is closed.
            driver.engine.stop()


async def reconfigure(log: AccessLogController, config: LogConfig) -> None:
    commit = await log.prepare(config)
    commit()


class FrozenDisk:
    """Blocks `open` and `close` of one file until `thawed` is set, and records who has waited."""

    def __init__(self, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.thawed, self.calls = threading.Event(), list[str]()
        self.has_blocked_loop = False
        self.thawed.set()
        self.descriptors = set[int]()
        real_open, real_close = os.open, os.close

        def open_file(path: Path, *arguments: int, **options: int) -> int:
            if path != file:
                return real_open(path, *arguments, **options)
            self._wait("open")
            self.descriptors.add(descriptor := real_open(path, *arguments, **options))
            return descriptor

        def close_file(descriptor: int) -> None:
            if descriptor in self.descriptors:
                self._wait("close")
                self.descriptors.remove(descriptor)
            real_close(descriptor)

        monkeypatch.setattr(os, "open", open_file)
        monkeypatch.setattr(os, "close", close_file)

    def _wait(self, call: str) -> None:
        self.has_blocked_loop |= threading.current_thread() is threading.main_thread()
        self.calls.append(call)
        self.thawed.wait(0 if self.has_blocked_loop else 60)


async def test_file_is_reopened_after_rotation_without_blocking_the_event_loop(
    origin: ScriptedOrigin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = FrozenDisk(file := tmp_path / "access.log", monkeypatch)
    origin.gives(b"/a", b"page", b"Cache-Control: max-age=600")
    async with run_edge(origin.url, listen=listen_settings(access_text_bytes=1 << 16)) as edge:
        log = await enter_service(AccessLogController(edge.service, LogConfig(access=False)))
        await reconfigure(log, LogConfig(access=True, access_file=file, access_format="json"))
        await edge.get(b"/a")
        await poll_until(lambda: bool(file.read_bytes()))
        rotated = file.rename(tmp_path / "access.log.1")
        disk.thawed.clear()
        log.reopen()
        await poll_until(lambda: disk.calls == ["open", "open"])
        disk.thawed.set()
        await poll_until(lambda: "close" in disk.calls)
        await edge.get(b"/a")
        await exit_service(log)
    assert [json.loads(each.read_text())["cache"] for each in (rotated, file)] == ["MISS", "HIT"]
    await poll_until(lambda: not disk.descriptors)
    assert not disk.has_blocked_loop


async def test_reload_leaves_a_frozen_disk_and_fails_to_move_to_one(
    origin: ScriptedOrigin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    frozen, healthy = tmp_path / "frozen.log", tmp_path / "healthy.log"
    disk = FrozenDisk(frozen, monkeypatch)
    async with run_edge(origin.url, listen=listen_settings(access_text_bytes=1 << 16)) as edge:
        log = await enter_service(AccessLogController(edge.service, LogConfig(access=False)))
        await reconfigure(log, LogConfig(access=True, access_file=frozen))
        disk.thawed.clear()
        log.reopen()
        await poll_until(lambda: disk.calls == ["open", "open"])
        await reconfigure(log, LogConfig(access=True, access_file=healthy))
        healthy.unlink()
        log.reopen()
        await poll_until(healthy.exists)

        monkeypatch.setattr("neuro.server.access_log_controller.OPEN_TIMEOUT_S", 0.05)
        with pytest.raises(OSError, match="does not respond"):
            await reconfigure(log, LogConfig(access=True, access_file=frozen))
        config = LogConfig(access=True, access_file=frozen)
        recovered = AccessLogController(edge.service, config, is_required=False)
        async with recovered:
            assert "does not respond" in (recovered.error or "")
        await exit_service(log)
    disk.thawed.set()
    await poll_until(lambda: disk.calls.count("close") == 4 and not disk.descriptors)
    assert not disk.has_blocked_loop


async def test_url_that_is_too_long_once_encoded_is_logged_with_its_client(
    origin: ScriptedOrigin,
) -> None:
    async with run_edge(origin.url, listen=listen_settings(access_text_bytes=1 << 18)) as edge:
        edge.service.set_access_sampling(1)
        await poll_until(edge.service.engine.are_sites_settled)
        with capture_log(edge.service.log_writer) as log:
            assert (await edge.get(b"/" + "é".encode() * 3_000)).status == 414
            assert log.read_lines(1)[0].startswith("127.0.0.1 ")


async def test_pipe_without_a_reader_is_an_error_and_a_full_one_can_be_replaced(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    pipe, file = tmp_path / "pipe", tmp_path / "access.log"
    os.mkfifo(pipe)
    origin.gives(b"/a", b"page", b"Cache-Control: max-age=600")
    async with run_edge(origin.url, listen=listen_settings(access_text_bytes=1 << 20)) as edge:
        log = await enter_service(AccessLogController(edge.service, LogConfig(access=False)))
        with pytest.raises(OSError, match="No such device"):
            await reconfigure(log, LogConfig(access=True, access_file=pipe))
        with pipe.open("r+b", buffering=0):
            await reconfigure(log, LogConfig(access=True, access_file=pipe))
            for _ in range(200):
                await edge.get(b"/a", b"User-Agent: " + b"a" * 400)
            await reconfigure(log, LogConfig(access=True, access_file=file))
            await edge.get(b"/a")
            await poll_until(lambda: bool(file.read_bytes()))
            assert edge.service.log_writer.count_dropped() > 0
        await exit_service(log)


def test_addresses_can_be_shortened() -> None:
    assert anonymize_client("192.0.2.7", "full") == "192.0.2.7"
    assert anonymize_client("192.0.2.7", "network") == "192.0.2.0"
    assert anonymize_client("2001:db8:1:2::3", "network") == "2001:db8:1::"
    assert anonymize_client("192.0.2.7", "none") == ""


# -- Followers of the access log: what they get, what they lose, how many there may be.


def line(target: str = "/", *, host: str = "h", status: int = 200, word: str = "HIT") -> bytes:
    entry = {"client": None, "host": host, "target": target, "status": status, "cache": word}
    return json.dumps(entry).encode() + b"\n"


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
    tap.offer(line("/before"))
    wanted = parse_filter(
        {"status": "4xx", "path": "/a*", "cache_status": "miss", "host": "H"}, str.__eq__
    )
    listener = tap.subscribe(wanted)
    lines = [
        *(line("/a1", status=404, word="MISS"), line("/a2", status=200, word="MISS")),
        *(line("/b", status=404, word="MISS"), line("/a3", status=404, word="HIT")),
        *(line("/a4", status=404, word="MISS", host="g"), line("/a5", status=410, word="MISS")),
    ]
    await asyncio.to_thread(tap.offer, b"".join(lines))
    assert await take(listener, 2) == (["/a1", "/a5"], 0)


async def test_a_slow_follower_loses_lines_and_is_told_how_many() -> None:
    tap = AccessTap(lines_max=3)
    listener = tap.subscribe(LineFilter())
    await asyncio.to_thread(tap.offer, b"".join(line(str(number)) for number in range(10)))
    got, lost = await take(listener, 3)
    assert (got, lost) == (["0", "1", "2"], 7)
    await asyncio.to_thread(tap.offer, line("next"))
    assert await take(listener, 1) == (["next"], 0)
    await asyncio.to_thread(tap.offer, b'{"lost":5}\n' + line("last"))
    assert await take(listener, 1) == (["last"], 5)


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

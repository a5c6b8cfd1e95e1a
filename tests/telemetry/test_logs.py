"""Logs: both formats, fields, and a queue that never blocks."""

from __future__ import annotations

import io
import json
import logging
import threading
from typing import TYPE_CHECKING

import pytest

from neuro.telemetry import logging_setup
from neuro.telemetry.logging_setup import (
    REPEATED_MAX,
    REPEATED_S,
    TRACE,
    ConsoleFormatter,
    JsonFormatter,
    start_logs,
)
from tests.support.waiting import DEADLINE_S

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture(autouse=True)
def _restored_levels() -> Iterator[None]:
    root, own = logging.getLogger(), logging.getLogger("neuro")
    levels = root.level, own.level
    yield
    root.setLevel(levels[0])
    own.setLevel(levels[1])


def write(
    level: str = "info", log_format: str = "json"
) -> tuple[io.StringIO, logging_setup.LogPipe]:
    stream = io.StringIO()
    return stream, start_logs(level, log_format, node_id=7, stream=stream)


@pytest.mark.parametrize("is_journal", [True, False])
def test_lines_have_a_priority_only_in_the_journal(
    is_journal: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (tmp_path / "log").open("w+") as stream:
        # A process can inherit the variable, although its own output is redirected.
        status = (tmp_path / "log" if is_journal else tmp_path).stat()
        monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino}")
        pipe = start_logs("debug", "json", node_id=7, stream=stream)
        for level in (logging.ERROR, logging.WARNING, logging.INFO, logging.DEBUG):
            logging.getLogger("neuro.test").log(level, "event")
        pipe.stop()
        stream.seek(0)
        prefixes = [line.partition("{")[0] for line in stream]
    assert prefixes == (["<3>", "<4>", "<6>", "<7>"] if is_journal else [""] * 4)


def test_a_json_line_carries_the_fields_given_as_extra() -> None:
    stream, pipe = write()
    logging.getLogger("neuro.test").info("stored %s", "it", extra={"bytes": 5, "key": b"a\xff"})
    pipe.stop()
    line = json.loads(stream.getvalue())
    assert line["event"] == "stored it"
    assert (line["level"], line["logger"], line["node"]) == ("info", "neuro.test", 7)
    assert (line["bytes"], line["key"]) == (5, "a\\xff")
    assert line["ts"].endswith("Z")
    assert set(line) == {"ts", "level", "event", "logger", "node", "bytes", "key"}


def test_an_exception_stands_in_its_own_field() -> None:
    stream, pipe = write()
    try:
        raise ValueError("broken")
    except ValueError:
        logging.getLogger("neuro.test").exception("failed")
    pipe.stop()
    line = json.loads(stream.getvalue())
    assert line["event"] == "failed"
    assert "ValueError: broken" in line["exception"]


def test_trace_is_below_debug_and_off_by_default() -> None:
    logger = logging.getLogger("neuro.test")
    stream, pipe = write("debug")
    logger.log(TRACE, "frame")
    logger.debug("election")
    pipe.stop()
    assert [json.loads(line)["event"] for line in stream.getvalue().splitlines()] == ["election"]
    stream, pipe = write("trace")
    logger.log(TRACE, "frame")
    pipe.stop()
    assert json.loads(stream.getvalue())["level"] == "trace"


def test_libraries_speak_from_warning_on() -> None:
    stream, pipe = write("trace")
    logging.getLogger("uvicorn.error").info("chatter")
    logging.getLogger("uvicorn.error").warning("matter")
    pipe.stop()
    assert json.loads(stream.getvalue())["event"] == "matter"


def test_format_defaults_to_json_without_a_terminal() -> None:
    stream, pipe = write(log_format="auto")
    logging.getLogger("neuro.test").info("x")
    pipe.stop()
    assert stream.getvalue().startswith("{")


def test_input_cannot_forge_a_console_line() -> None:
    record = logging.makeLogRecord({"msg": "a\nb\x1b[2J", "levelname": "INFO", "path": "x\ry z"})
    line = ConsoleFormatter(is_colored=False).format(record)
    assert "a\\nb\\x1b[2J" in line
    assert line.endswith('path="x\\ry z"')
    assert len(line.splitlines()) == 1


def test_colour_only_repeats_the_word() -> None:
    record = logging.makeLogRecord({"msg": "x", "levelname": "ERROR"})
    plain = ConsoleFormatter(is_colored=False).format(record)
    colored = ConsoleFormatter(is_colored=True).format(record)
    assert "ERROR" in plain
    assert colored.replace("\033[31m", "").replace("\033[0m", "") == plain


def test_json_lines_stay_single_lines() -> None:
    record = logging.makeLogRecord({"msg": "a\nb", "levelname": "INFO", "thing": object()})
    assert "\n" not in JsonFormatter(1).format(record)


def test_a_slow_stream_loses_lines_and_never_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logging_setup, "QUEUE_RECORDS_MAX", 4)
    gate = threading.Event()

    class Stuck(io.StringIO):
        def write(self, text: str) -> int:
            gate.wait(DEADLINE_S)
            return super().write(text)

    pipe = start_logs("info", "json", node_id=1, stream=Stuck())
    for number in range(20):
        logging.getLogger("neuro.test").info("line", extra={"number": number})
    assert pipe.dropped >= 20 - 4 - 1
    gate.set()
    pipe.stop()
    pipe.stop()


@pytest.mark.slow
def test_an_origin_that_is_down_fills_no_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 1_000.0
    monkeypatch.setattr("time.monotonic", lambda: now_s)
    stream, pipe = write()
    edge = logging.getLogger("neuro.edge")
    for number in range(5_000):
        edge.info("a fill failed: %s", number)
        logging.getLogger("neuro.server").info("what an operator did: %s", number % 30)
    edge.info("another line")
    now_s += REPEATED_S
    for number in range(2):
        edge.info("a fill failed: %s", number)
    pipe.stop()
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    edges = [line for line in lines if line["logger"] == "neuro.edge"]
    assert len(edges) == REPEATED_MAX + 1 + 2
    assert sum(line["logger"] == "neuro.server" for line in lines) == 5_000
    assert edges[-2]["suppressed"] == 5_000 - REPEATED_MAX
    assert "suppressed" not in edges[-1]

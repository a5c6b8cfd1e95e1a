"""Log events are constant texts, and the reference page lists all of them."""

from __future__ import annotations

import logging

import pytest

from tests.support.repository import ROOT
from tests.telemetry import log_events
from tests.telemetry.log_events import LogCall, parse_log_calls

HEADER = "_log = logging.getLogger('neuro')\n"


@pytest.fixture(scope="module")
def calls() -> list[LogCall]:
    return log_events.find_log_calls()


@pytest.mark.slow
def test_every_log_call_has_a_constant_event_text(calls: list[LogCall]) -> None:
    assert len(calls) > 100
    variable = [f"{call.file}:{call.line}" for call in calls if call.event is None]
    assert variable == [], "pass one string literal, and put variables into `extra`"


@pytest.mark.slow
def test_no_field_collides_with_a_standard_field(calls: list[LogCall]) -> None:
    """`logging` raises KeyError for its own attributes, and a JSON record would lose a value."""
    reserved = {*vars(logging.makeLogRecord({})), "message", "asctime"}
    reserved |= {"ts", "level", "event", "logger", "node"}
    assert [call for call in calls if reserved.intersection(call.fields)] == []


def test_computed_fields_are_declared(calls: list[LogCall]) -> None:
    computed = {call.event for call in calls if call.has_computed_fields}
    assert computed == set(log_events.COMPUTED_FIELDS)


def test_the_reference_page_is_up_to_date(calls: list[LogCall]) -> None:
    page = ROOT / "docs" / "reference" / "log-events.md"
    hint = "run: make generate"
    assert page.read_text(encoding="utf-8") == log_events.render_page(calls), hint


@pytest.mark.parametrize(
    "statement",
    [
        "_log.info('failed: %s', error)",
        "_log.info(f'failed: {error}')",
        "_log.info('failed: ' + error)",
        "_log.log(level, 'failed')",
        "logging.getLogger('neuro').info(text)",
    ],
)
def test_a_variable_event_text_is_detected(statement: str) -> None:
    (call,) = parse_log_calls("example.py", HEADER + statement)
    assert call.event is None


def test_fields_are_read_from_literals_and_local_variables() -> None:
    source = "common = {'a': 1}\n_log.exception('failed', extra={**common, 'b': 2, **other()})"
    (call,) = parse_log_calls("example.py", HEADER + source)
    assert call == LogCall("example.py", 3, "error", "failed", ("a", "b", "exception"), True)

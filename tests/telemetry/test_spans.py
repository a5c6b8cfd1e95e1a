"""Tests of trace sampling and span export. Source: W3C Trace Context, sections 3.2 and 4.3."""

from __future__ import annotations

import json
import signal
from typing import TYPE_CHECKING, Any

import pytest

from neuro.telemetry.spans import Span, begin_request, tracing
from tests.support.node_process import request, served, wait_until
from tests.support.recording_origin import RecordingOrigin, build_response

if TYPE_CHECKING:
    from pathlib import Path

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
PARENT = "00f067aa0ba902b7"
VALUE = f"00-{TRACE}-{PARENT}-01".encode()


class SpanCollector:
    """Collects finished spans."""

    def __init__(self, every: int = 0) -> None:
        self.every = every
        self.spans: list[Span] = []

    def record(self, span: Span) -> None:
        self.spans.append(span)


def begin(*values: bytes, every: int = 0) -> Span | None:
    with tracing(SpanCollector(every)):
        return begin_request("GET", [(b"Host", b"a"), *((b"Traceparent", v) for v in values)])


def test_request_joins_the_callers_trace() -> None:
    span = begin(VALUE)
    assert span is not None
    assert (span.trace, span.parent) == (TRACE, PARENT)
    later = begin(VALUE.replace(b"00-", b"cc-", 1) + b"-what-comes-later")
    assert later is not None
    assert later.trace == TRACE


@pytest.mark.parametrize(
    "values",
    [
        (),
        (VALUE, VALUE),
        (VALUE.upper(),),
        (VALUE + b"-more",),
        (VALUE.replace(b"00-", b"ff-", 1),),
        (b"00-" + b"0" * 32 + VALUE[35:],),
        (VALUE.replace(PARENT.encode(), b"0" * 16),),
    ],
)
def test_malformed_traceparent_is_ignored(values: tuple[bytes, ...]) -> None:
    assert begin(*values) is None
    own = begin(*values, every=1)
    assert own is not None
    assert own.trace != TRACE
    assert not own.parent


def test_unsampled_request_is_not_traced() -> None:
    assert begin(VALUE[:-2] + b"00", every=1) is None


def test_span_ends_once() -> None:
    collector = SpanCollector()
    with tracing(collector):
        span = begin_request("GET", [(b"traceparent", VALUE)])
    assert span is not None
    span.end({"kept": True})
    span.end({}, failure="late")
    assert [(each.parent, each.failure) for each in collector.spans] == [(PARENT, "")]
    assert begin_request("GET", [(b"traceparent", VALUE)]) is None  # Tracing is off again.


def test_a_span_that_waits_for_its_collector_is_small() -> None:
    span = begin(VALUE)
    assert span is not None
    span.end({"url.path": "/" + "a" * 8_000, "http.response.status_code": 200})
    assert span.attributes == {"url.path": "/" + "a" * 1_023, "http.response.status_code": 200}


# -- The spans of a miss, as an OpenTelemetry collector receives them.


def read_spans(collector: RecordingOrigin) -> dict[str, dict[str, Any]]:
    """Return the spans by name, each with its attributes in `facts`."""
    found = {}
    for recorded in collector.requests:
        for resource in json.loads(recorded.body)["resourceSpans"]:
            for span in resource["scopeSpans"][0]["spans"]:
                facts = {
                    row["key"]: next(iter(row["value"].values())) for row in span["attributes"]
                }
                found[span["name"]] = span | {"facts": facts}
    return found


@pytest.mark.slow
def test_a_traced_miss_names_the_origin_and_the_store(tmp_path: Path) -> None:
    with RecordingOrigin() as origin, RecordingOrigin() as collector:
        origin.responses[b"/page"] = build_response(b"hello", b"Cache-Control: max-age=60")
        collector.responses[b"/v1/traces"] = build_response(
            b"{}", b"Content-Type: application/json"
        )
        words = ("--no-cluster", "--set", "prediction.enabled=false", "--set", "traces.sample=0")
        urls = ("--origin", origin.url, "--set", f"traces.endpoint={collector.url}")
        with served(tmp_path, *words, *urls) as node:
            fields = {"traceparent": f"00-{TRACE}-{PARENT}-01"}
            assert request(node.edge, "GET", "/page?a=1", headers=fields)[0] == 200
            node.get("/page?a=2")  # This request is not traced.
            wait_until(lambda: "store" in read_spans(collector), "the collector has the spans")
            node.signal(signal.SIGTERM)
            node.wait()
        spans = read_spans(collector)
        own, recorded, kept = spans["GET"], spans[f"origin 127.0.0.1:{origin.port}"], spans["store"]
        assert {span["traceId"] for span in spans.values()} == {TRACE}
        assert own["parentSpanId"] == PARENT
        assert own["facts"]["neurocache.outcome"] == "MISS"
        assert own["facts"]["http.response.status_code"] == "200"
        assert {recorded["parentSpanId"], kept["parentSpanId"]} == {own["spanId"]}
        assert kept["facts"]["neurocache.is_stored"] is True
        told = [each.get(b"traceparent") for each in origin.requests]
        assert told == [f"00-{TRACE}-{recorded['spanId']}-01".encode(), None]

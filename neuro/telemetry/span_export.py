"""Export of trace spans to an OpenTelemetry collector, as JSON over OTLP/HTTP.

A background thread sends the spans. If the collector is slow, spans are dropped and requests are
not delayed.

Source: OTLP specification 1.x, sections "OTLP/HTTP" and "JSON Protobuf Encoding".
"""

from __future__ import annotations

import http.client
import json
import logging
import queue
import threading
import time
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from neuro import __version__

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.telemetry.spans import Span

_log = logging.getLogger("neuro.traces")

WAITING_MAX: Final = 4_096
"""Maximum queued spans: a few megabytes. Further spans are dropped and counted."""
BATCH_MAX: Final = 512
GATHER_S: Final = 0.5
TIMEOUT_S: Final = 5.0
WARN_INTERVAL_S: Final = 60.0
_PATH: Final = "/v1/traces"
_KIND_INTERNAL, _KIND_SERVER, _KIND_CLIENT = 1, 2, 3
_STATUS_ERROR: Final = 2


class SpanExporter:
    """Background exporter that sends batches of spans to the OTLP collector at `url`."""

    def __init__(self, url: str, *, every: int, node: str) -> None:
        self.every = every
        self.sent = self.lost = 0
        self._url = url
        self._node = node
        self._waiting: queue.Queue[Span | None] = queue.Queue(WAITING_MAX)
        self._warned_s = -WARN_INTERVAL_S
        self._thread = threading.Thread(target=self._run, name="traces", daemon=True)
        self._thread.start()

    def record(self, span: Span) -> None:
        """Queue a finished span for export, or drop it if the queue is full."""
        try:
            self._waiting.put_nowait(span)
        except queue.Full:
            self.lost += 1

    def close(self) -> None:
        """Flush the queued spans and stop the export thread, waiting a bounded time."""
        try:
            self._waiting.put(None, timeout=TIMEOUT_S)
        except queue.Full:
            return
        self._thread.join(2 * TIMEOUT_S)

    def _run(self) -> None:
        is_over = False
        while not is_over:
            batch = [self._waiting.get()]
            if batch[0] is not None:
                time.sleep(GATHER_S)  # Let a batch accumulate.
            while len(batch) < BATCH_MAX and not self._waiting.empty():
                batch.append(self._waiting.get())
            is_over = None in batch
            spans = [span for span in batch if span is not None]
            if spans:
                self._send(spans)

    def _send(self, spans: Sequence[Span]) -> None:
        try:
            status = post(self._url, render(spans, self._node))
        except (OSError, http.client.HTTPException) as error:
            self._log_loss(len(spans), str(error))
            return
        if status // 100 == 2:
            self.sent += len(spans)
        else:
            self._log_loss(len(spans), f"status {status}")

    def _log_loss(self, count: int, reason: str) -> None:
        self.lost += count
        if time.monotonic() - self._warned_s >= WARN_INTERVAL_S:
            self._warned_s = time.monotonic()
            _log.warning(
                "trace export failed",
                extra={"url": self._url, "spans_lost": self.lost, "reason": reason},
            )


def post(url: str, body: bytes) -> int:
    """Send an OTLP request body to the collector at `url`, and return the HTTP status.

    Raises:
        OSError: The connection failed or timed out.
        http.client.HTTPException: The response is not valid HTTP.
    """
    parts = urlsplit(url)
    kind = http.client.HTTPSConnection if parts.scheme == "https" else http.client.HTTPConnection
    connection = kind(parts.netloc, timeout=TIMEOUT_S)
    try:
        connection.request("POST", _PATH, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        response.read()
        return response.status
    finally:
        connection.close()


def render(spans: Sequence[Span], node: str) -> bytes:
    """Encode spans as the JSON of an OTLP `ExportTraceServiceRequest`."""
    resource = {
        "service.name": "neurocache", "service.version": __version__, "service.instance.id": node,
    }  # fmt: skip
    document = {
        "resourceSpans": [
            {
                "resource": {"attributes": _encode_attributes(resource)},
                "scopeSpans": [
                    {"scope": {"name": "neurocache"}, "spans": [_describe(span) for span in spans]}
                ],
            }
        ]
    }
    return json.dumps(document, separators=(",", ":")).encode("ascii")


def _describe(span: Span) -> dict[str, Any]:
    kind = _KIND_CLIENT if span.is_client else _KIND_INTERNAL
    return {
        "traceId": span.trace,
        "spanId": span.id,
        "parentSpanId": span.parent,
        "name": span.name,
        "kind": _KIND_SERVER if "http.request.method" in span.attributes else kind,
        "startTimeUnixNano": str(span.started_ns),
        "endTimeUnixNano": str(span.ended_ns),
        "attributes": _encode_attributes(span.attributes),
        "status": {"code": _STATUS_ERROR, "message": span.failure} if span.failure else {},
    }


def _encode_attributes(attributes: dict[str, Any]) -> list[dict[str, Any]]:
    return [{"key": name, "value": _wrap(value)} for name, value in attributes.items()]


def _wrap(value: str | int | bool) -> dict[str, Any]:
    if isinstance(value, bool):
        return {"boolValue": value}
    return {"stringValue": value} if isinstance(value, str) else {"intValue": str(value)}

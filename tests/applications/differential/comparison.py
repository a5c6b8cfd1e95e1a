"""Finds every difference between a direct exchange and the same exchange through a node."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS
from tests.applications.differential.messages import Headers, Received, Request, Response
from tests.applications.differential.site_model import Site

_SIZE_RATIO_MAX, _SIZE_MARGIN_BYTES = 1.5, 1_024


@dataclass
class Side:
    """One way to the application. `copy` is the response whose validators the client holds."""

    request: Request
    response: Response
    copy: Response = field(repr=False)
    received: list[Received] = field(default_factory=list)


@dataclass
class Exchange:
    """A request that was sent both ways.

    Attributes:
        complete: The origin's response to the request as a GET without range and conditions. It is
            fetched for a 304 and if the statuses differ. Otherwise it is the direct response.
    """

    site: Site
    direct: Side
    proxied: Side
    complete: Response

    @property
    def has_current_copy(self) -> bool:
        """Whether the node's client already holds the content that the origin has now."""
        return self.proxied.copy.status == 200 and self.proxied.copy.body == self.complete.body


class Difference(NamedTuple):
    """One difference. `name` is that of a header, and None is the value of an absent header."""

    kind: str
    name: str
    direct: object
    proxied: object


def find_differences(exchange: Exchange) -> Iterator[Difference]:
    """Yield all differences, including the permitted ones."""
    return (d for d in _list_aspects(exchange) if d.direct != d.proxied)


def _list_aspects(exchange: Exchange) -> Iterator[Difference]:
    direct, proxied = exchange.direct, exchange.proxied
    yield Difference("transfer", "", direct.response.error, proxied.response.error)
    if direct.response.error or proxied.response.error:
        return
    yield from _list_response_aspects(exchange)
    assert len(direct.received) == 1, f"the origin did not log {direct}"
    expected = direct.received[0]
    yield Difference("request count", "", 1, len(proxied.received))
    for received in proxied.received:
        if received.headers.get("x-forwarded-for") == ANONYMOUS_ADDRESS:
            yield Difference("background request", "", None, received.method)
            continue
        yield Difference("method", "", expected.method, received.method)
        yield Difference("target", "", expected.target, received.target)
        yield Difference("request body", "", expected.body_crc, received.body_crc)
        yield from _pair_headers("request header", expected.headers, received.headers)


def _list_response_aspects(exchange: Exchange) -> Iterator[Difference]:
    expected, response = exchange.direct.response, exchange.proxied.response
    yield Difference("interim responses", "", _list_interims(expected), _list_interims(response))
    yield Difference("status", "", expected.status, response.status)
    expected = exchange.complete
    if response.status in (expected.status, 206, 304):
        yield from _pair_headers("response header", expected.headers, response.headers)
        for name in sorted(expected.vary | response.vary):
            yield Difference("vary", name, name in expected.vary, name in response.vary)
    if response.status == expected.status and exchange.proxied.request.method != "HEAD":
        yield Difference("body", "", _summarize(expected.body), _summarize(response.body))
        expected_size, size = len(expected.encoded_body), len(response.encoded_body)
        if size > _SIZE_RATIO_MAX * expected_size + _SIZE_MARGIN_BYTES:
            yield Difference("transferred bytes", "", expected_size, size)


def _list_interims(response: Response) -> list[tuple[int, Headers]]:
    """Return the interim responses except 100, which concerns only one connection."""
    return [interim for interim in response.interims if interim[0] != 100]


def _pair_headers(kind: str, direct: Headers, proxied: Headers) -> Iterator[Difference]:
    names = (name for name in direct | proxied if name != "vary")  # It is compared by member.
    return (Difference(kind, name, direct.get(name), proxied.get(name)) for name in names)


def _summarize(body: bytes) -> str:
    return f"{len(body)} bytes, CRC {zlib.crc32(body):08x}, {body[:40]!r}"

"""Helpers that observe a node's handling of an origin from the client's side."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from tests.support.edge import Edge

if TYPE_CHECKING:
    from neuro.telemetry.schemas.counters import PoolStats

StartProxy = Callable[..., Awaitable[Edge]]


async def fetch(edge: Edge, method: bytes = b"GET") -> tuple[int, bytes]:
    """Return the status and body of a response, which must be complete."""
    reply = await edge.request(method, b"/")
    assert reply.is_whole
    return reply.status, reply.body


async def fetch_error(edge: Edge, method: bytes = b"GET") -> str:
    """Return the node's Proxy-Status error type, or `aborted` if it cuts the response short."""
    try:
        reply = await edge.request(method, b"/")
    except EOFError, ConnectionError:
        return "aborted"
    if not reply.is_whole:
        return "aborted"
    assert reply.status in (502, 503, 504)
    return (reply.get(b"proxy-status") or b"").decode().partition("error=")[2]


def origin_stats(edge: Edge) -> PoolStats:
    (pool,) = edge.service._pools.values()
    return pool.read_stats()

"""The options of the cache: what may be stored, for how long, and how far an origin is believed.

Owns that part of the schema; `schema` puts it beside the others. Never reads anything.
"""

from __future__ import annotations

from dataclasses import dataclass

from neuro.config.kinds import BOOLEAN, DURATION, INTEGER, SIZE, choice
from neuro.config.option import option

_MIB = 1 << 20
_GIB = 1 << 30
_HOUR_MS = 3_600_000
_YEAR_MS = 365 * 24 * _HOUR_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheConfig:
    """What may be stored, and for how long."""

    object_bytes_max: int = option(
        SIZE,
        "Largest body that is stored; larger ones stream through, and a PUT gets 413",
        reason="one object may not push out everything else",
        default_text="a quarter of the cache",
        flag="--object-bytes-max",
        minimum=1,
        maximum=256 * _GIB,
        derive=lambda values: int(values["node.cache_size"]) // 4,
    )
    eviction_policy: str = option(
        choice("adaptive", "sieve", "s3-fifo", "gdsf", "lru", "w-tinylfu"),
        "Which object makes room for a new one",
        reason="ahead of every fixed policy on most logs, and it follows changes of the traffic",
        default="adaptive",
        flag="--eviction-policy",
    )
    profile: str = option(
        choice("strict", "permissive"),
        "How far an origin is believed. `permissive` also stores responses with `Set-Cookie`, "
        "`400` with explicit freshness, and answers with loose framing",
        reason="what `strict` leaves out has leaked or poisoned pages elsewhere",
        default="strict",
        flag="--profile",
    )
    default_ttl_ms: int = option(
        DURATION,
        "Freshness of responses that say nothing about it; whole seconds. Whoever sends a cookie "
        "that may mean a login gets only static files by it",
        reason="0 reuses nothing without a hint of the origin",
        default=0,
        minimum=0,
        maximum=_YEAR_MS,
    )
    negative_ttl_ms: int = option(
        DURATION,
        "The same for errors (4xx and 5xx that may be cached by default); whole seconds",
        reason="an error that nobody asked to keep is over when its cause is",
        default=0,
        minimum=0,
        maximum=24 * _HOUR_MS,
    )
    heuristic_percent: int = option(
        INTEGER,
        "Freshness guessed from `Last-Modified`, in percent of the time since, for an hour "
        "at most; 0 never guesses. Never for requests with a cookie that may mean a login",
        reason="the share that RFC 9111 names as typical",
        default=10,
        minimum=0,
        maximum=100,
    )
    stale_when_disconnected_ms: int = option(
        DURATION,
        "How long after its freshness a response is served while the origin cannot be reached, "
        "or says 502 or 504 for an application behind it, unless it forbids that; whole seconds, "
        "0 never without `stale-if-error`",
        reason="an old page is better than none, and a day is time to repair an origin",
        default=24 * _HOUR_MS,
        minimum=0,
        maximum=_YEAR_MS,
    )
    check_content_type: bool = option(
        BOOLEAN,
        "Do not store what its path and its `Content-Type` name differently, such as a page at "
        "`/account/x.css`",
        reason="origins that serve files under any type would lose their cache",
        default=False,
        flag="--check-content-type",
    )
    request_directives: bool = option(
        BOOLEAN,
        "Heed `Cache-Control` and `Pragma` of requests, also where the origin states a lifetime",
        reason="any client could make the origin work",
        default=False,
    )

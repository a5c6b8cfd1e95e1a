"""Predicts how the engine handles a request. Wraps zig/src/engine/dry_run.zig."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls
from neuro.abi.records import (
    DryRunLookup,
    DryRunQuery,
    DryRunResult,
    ExpiryAction,
    ExpiryDecision,
    Handler,
    Plan,
    PlanAction,
)
from neuro.engine.cache import CacheRequest
from neuro.engine.cache.key import primary_of
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import Location, RequestInfo
from neuro.telemetry.access_records import SYNTHETIC_REASONS
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from neuro.native import Engine


SERVING_ACTIONS: Final = frozenset(
    (PlanAction.SERVE_FRESH, PlanAction.SERVE_STALE, PlanAction.SERVE_AND_REVALIDATE)
)
"""With these, the client gets the stored response without waiting for the origin."""


class Lookup(NamedTuple):
    """The state of the cache for a request. zig/src/fetch/dry_run.zig documents the fields."""

    request: CacheRequest
    handle: int | None
    marker_handle: int | None
    plan: Plan
    status: int
    bypasses_cache: bool
    expired: ExpiryDecision | None
    validators: Headers


class Peek(NamedTuple):
    """The parts of a `Lookup` that prediction needs. `handle` is 0 if nothing is cached."""

    handle: int
    serves: bool
    """Whether the response is served within its TTL or its `stale-while-revalidate`."""
    may_collapse: bool
    fetch_gain: float
    """What a prefetch would gain, as a share of one wait for the origin."""


class DryRun(NamedTuple):
    """The result of a dry run.

    Attributes:
        handler: The source of the response. `status` and `reason` describe a rejection or a rule.
        is_miss: Whether the rules for misses were applied.
        request: The request as the engine has identified it, or as it was given for a rejection.
        lookup: The state of the cache, for any handler. None unless the site is open.
    """

    handler: Handler
    status: int
    reason: str
    is_miss: bool
    request: RequestInfo
    lookup: Lookup | None


def dry_run(engine: Engine, request: RequestInfo, headers: Headers) -> DryRun:
    """Run a request through the engine's phases, without serving, fetching or counting anything.

    Call it only on the thread that configures the engine. A stopped engine rejects every request.

    Args:
        request: Its scheme and client address are those of the connection. Its key is not used.
        headers: A Host header replaces the authority of `request`.
    """
    if (result := _run(engine, request, headers)) is None:
        return DryRun(Handler.REJECTION, 503, "failure", False, request, None)
    if (identity := result.request) is None:
        return DryRun(result.handler, result.status, "bad-request", result.is_miss, request, None)
    country = identity.country.to_bytes(2).decode("latin-1") if identity.country else ""
    identified = RequestInfo(
        method=request.method,
        target=identity.target,
        authority=identity.authority,
        key=identity.key,
        client_address=identity.client_address.decode("ascii"),
        scheme=identity.scheme,
        is_relayed=identity.is_relayed,
        is_object_api=identity.is_object_api,
        location=Location(country, identity.asn),
    )
    reason = SYNTHETIC_REASONS[result.rule_reason] if result.handler is Handler.RULE else ""
    lookup = None if result.lookup is None else _convert_lookup(result.lookup)
    return DryRun(result.handler, result.status, reason, result.is_miss, identified, lookup)


def peek(engine: Engine, request: RequestInfo, headers: Headers) -> Peek | None:
    """Like `dry_run`, but return only the state of the cache, or None unless the site is open."""
    if (result := _run(engine, request, headers)) is None or result.lookup is None:
        return None
    plan, expired = result.lookup.plan, result.lookup.expired
    serves = plan.action in SERVING_ACTIONS
    gain = 0.0 if serves else 1.0 if expired is None else expired.fetch_gain
    return Peek(result.lookup.object or 0, serves, plan.may_collapse, gain)


def is_served_stale(engine: Engine, key: bytes, at_s: float) -> bool:
    """Whether the response with a primary or variant key has expired at the Unix time `at_s`, but
    would be served without a wait.
    """
    authority = split_key(primary_of(key)).authority
    action = calls.decide_on_expired(engine, authority, key, int(at_s))
    return action in (ExpiryAction.CHECKED, ExpiryAction.STALE)


def _run(engine: Engine, request: RequestInfo, headers: Headers) -> DryRunResult | None:
    host = b"" if b"host" in headers else b"Host: %b\r\n" % request.authority
    lines = host + headers.to_bytes()
    head = b"%b %b HTTP/1.1\r\n%b\r\n" % (request.method, request.target, lines)
    client = request.client_address.partition("%")[0].encode("ascii")  # Without an IPv6 zone.
    return calls.dry_run(engine, DryRunQuery(head, client, has_tls=request.scheme == b"https"))


def _convert_lookup(found: DryRunLookup) -> Lookup:
    return Lookup(
        request=CacheRequest.from_native(found.request, is_image=found.is_image),
        handle=found.object,
        marker_handle=found.marker,
        plan=found.plan,
        status=found.status,
        bypasses_cache=found.bypasses_cache,
        expired=found.expired,
        validators=Headers(found.validators),
    )

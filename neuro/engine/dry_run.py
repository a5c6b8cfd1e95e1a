"""Predicts how the engine handles a request. Wraps zig/src/engine/dry_run.zig."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from neuro.engine.abi_constants import Control
from neuro.engine.cache import CacheRequest
from neuro.engine.internal_request_info import Location, RequestInfo
from neuro.native import call_caching_rule
from neuro.telemetry.access_records import SYNTHETIC_REASONS

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers
    from neuro.native import Engine


class Action(StrEnum):
    """`Action` in zig/src/http/caching/request_plan.zig."""

    SERVE_FRESH = "serve-fresh"
    SERVE_STALE = "serve-stale"
    SERVE_AND_REVALIDATE = "serve-and-revalidate"
    REVALIDATE = "revalidate"
    FETCH = "fetch"
    REJECT = "reject"

    @property
    def serves(self) -> bool:
        """Whether the client gets the stored response without waiting for the origin."""
        return self.startswith("serve")


class Plan(NamedTuple):
    """The cache's decision for one request.

    Attributes:
        forward: The `fwd` parameter of Cache-Status, if the request goes to the origin.
        reason: A code of `neuro.features.explain.reason_codes`.
        may_collapse: Whether other requests may wait for this one.
    """

    action: Action
    forward: str
    reason: str
    may_collapse: bool


class Lookup(NamedTuple):
    """The members of `Result` in zig/src/fetch/dry_run.zig, which documents them."""

    request: CacheRequest
    handle: int | None
    marker_handle: int | None
    plan: Plan
    status: int
    bypasses_cache: bool
    may_use_budget: bool
    validators: Headers


class Peek(NamedTuple):
    """The parts of a `Lookup` that prediction needs. `handle` is 0 if nothing is cached."""

    handle: int
    serves: bool
    may_collapse: bool


class DryRun(NamedTuple):
    """The result of a dry run.

    Attributes:
        handler: The source of the response. `status` and `reason` describe a rejection or a rule.
        is_miss: Whether the rules for misses were applied.
        request: The request as the engine has identified it, or as it was given for a rejection.
        lookup: The state of the cache, for any handler. None unless the site is open.
    """

    handler: Literal["rejection", "rule", "control-plane", "cache"]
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
        return DryRun("rejection", 503, "failure", False, request, None)
    handler, status, rule_reason, is_miss, identity, lookup = result
    if identity is None:
        return DryRun(handler, status, "bad-request", is_miss, request, None)
    scheme, authority, target, key, client, is_relayed, is_object_api, country, asn = identity
    identified = RequestInfo(
        method=request.method,
        target=target,
        authority=authority,
        key=key,
        client_address=client.decode("ascii"),
        scheme=scheme,
        is_relayed=is_relayed,
        is_object_api=is_object_api,
        location=Location(country.to_bytes(2).decode("latin-1") if country else "", asn),
    )
    reason = SYNTHETIC_REASONS[rule_reason] if handler == "rule" else ""
    return DryRun(handler, status, reason, is_miss, identified, lookup and _read_lookup(lookup))


def peek(engine: Engine, request: RequestInfo, headers: Headers) -> Peek | None:
    """Like `dry_run`, but return only the state of the cache, or None unless the site is open."""
    if (result := _run(engine, request, headers)) is None or result[-1] is None:
        return None
    _, _, handle, _, (action, _, _, may_collapse), *_ = result[-1]
    return Peek(handle or 0, action.startswith("serve"), may_collapse)


def _run(engine: Engine, request: RequestInfo, headers: Headers) -> Any:
    if (address := engine.control(Control.PREPARE_DRY_RUN)) < 0:
        return None
    host = b"" if b"host" in headers else b"Host: %b\r\n" % request.authority
    lines = host + headers.to_bytes()
    head = b"%b %b HTTP/1.1\r\n%b\r\n" % (request.method, request.target, lines)
    client = request.client_address.partition("%")[0].encode("ascii")  # Without an IPv6 zone.
    return call_caching_rule("dry_run", address, (head, client, request.scheme == b"https"))


def _read_lookup(members: Any) -> Lookup:
    request, is_image, handle, marker_handle, (action, *plan), *rest = members
    request = CacheRequest.from_native(request, is_image=is_image)
    return Lookup(request, handle, marker_handle, Plan(Action(action), *plan), *rest)

"""Builders of requests and stored responses for the engine's caching decisions."""

from __future__ import annotations

from neuro.abi.records import CachePolicy, PlanAction, Response
from neuro.engine.cache import CacheRequest, EntryMeta, StoredResponse
from neuro.engine.cache.http_messages import ANY_COOKIE, AUTHORIZED_OK
from neuro.engine.http.headers import Headers
from tests.engine.cache.request_plan import describe_freshness, plan_request
from tests.engine.http.caching_rules import Freshness
from tests.support import abi
from tests.support.site_settings import make_cache_policy

NOW_S = 1_700_000_000
KEY = b"http://h/x"
POLICY = make_cache_policy()
Line = tuple[str, str] | tuple[bytes, bytes]


def make(*lines: Line) -> Headers:
    def encode(text: str | bytes) -> bytes:
        return text.encode() if isinstance(text, str) else text

    return Headers((encode(name), encode(value)) for name, value in lines)


def get(*lines: Line, method: bytes = b"GET", has_body: bool = False) -> CacheRequest:
    headers = make(*lines)
    return CacheRequest(method, KEY, headers, has_body, has_own_cookie=b"cookie" in headers)


def evaluate(
    *lines: Line,
    request: CacheRequest | None = None,
    status: int = 200,
    length: int = 10,
    delay_s: int = 0,
    rate: float = 0,
    policy: CachePolicy = POLICY,
) -> StoredResponse | str:
    """Return what is stored for a response that arrives at `NOW_S`, or why nothing is."""
    message = (request or get()).native.message._replace(requests_per_s=rate)
    response = Response(status, make(*lines), length, NOW_S - delay_s, NOW_S)
    result = abi.evaluate(message, response, policy)
    if result[0] == "pass":
        return result[1].value
    entry = result[1].entry
    freshness, headers = Freshness(*entry.freshness), Headers(entry.headers)
    meta = EntryMeta(
        request_time_s=NOW_S - delay_s,
        response_time_s=NOW_S,
        freshness_source=entry.provenance,
        may_serve_stale=freshness.may_serve_stale,
        must_validate=freshness.source == "no-cache",
        vary_names=entry.vary_names,
    )
    times = (freshness.born_s, freshness.expires_s)
    windows = (freshness.stale_while_revalidate_s, freshness.stale_if_error_s)
    flags = (
        AUTHORIZED_OK * entry.audience.allows_authorized
        | ANY_COOKIE * entry.audience.allows_any_cookie
    )
    return StoredResponse(KEY, status, headers, length, *times, *windows, flags, meta)


def store(
    *lines: Line,
    request: CacheRequest | None = None,
    status: int = 200,
    delay_s: int = 0,
    policy: CachePolicy = POLICY,
) -> StoredResponse:
    stored = evaluate(*lines, request=request, status=status, delay_s=delay_s, policy=policy)
    assert isinstance(stored, StoredResponse), stored
    return stored


def decide(
    request: CacheRequest,
    stored: StoredResponse | None,
    after_s: int = 0,
    policy: CachePolicy = POLICY,
) -> PlanAction:
    return plan_request(request, stored, NOW_S + after_s, policy).action


def decide_on_failure(
    stored: StoredResponse, after_s: int, policy: CachePolicy
) -> tuple[bool, str]:
    """Return whether the response is served if the origin is unreachable, and the reason code."""
    return abi.decide_on_failure(describe_freshness(stored), None, NOW_S + after_s, policy)


def variant_suffix(names: tuple[bytes, ...], values: tuple[bytes | None, ...]) -> bytes:
    """Encode the header names and values that select a variant, as part of its cache key."""
    return bytes(abi.variant_suffix(names, values))

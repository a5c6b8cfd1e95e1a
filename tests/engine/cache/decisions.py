"""Builders of requests and stored responses for the engine's caching decisions."""

from __future__ import annotations

from typing import cast

from neuro.engine.cache import CacheRequest, EntryMeta, SharedCachePolicy, StoredResponse
from neuro.engine.cache.http_messages import ANY_COOKIE, AUTHORIZED_OK
from neuro.engine.dry_run import Action
from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule
from tests.engine.cache.request_plan import plan_request
from tests.engine.http.caching_rules import Freshness

NOW_S = 1_700_000_000
KEY = b"http://h/x"
POLICY = SharedCachePolicy()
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
    policy: SharedCachePolicy = POLICY,
) -> StoredResponse | str:
    """Return what is stored for a response that arrives at `NOW_S`, or why nothing is."""
    *known, _, exemption = (request or get()).message
    message = (*known, float(rate), exemption)
    response = (status, make(*lines), length, NOW_S - delay_s, NOW_S)
    kind, result = call_caching_rule("evaluate", message, response, policy.native)
    if kind == "pass":
        return str(result)
    headers, computed, audience, provenance, vary_names, *_ = result[1]
    freshness = Freshness(*computed)
    meta = EntryMeta(
        request_time_s=NOW_S - delay_s,
        response_time_s=NOW_S,
        freshness_source=provenance.decode(),
        may_serve_stale=freshness.may_serve_stale,
        must_validate=freshness.source == "no-cache",
        vary_names=vary_names,
    )
    times = (freshness.born_s, freshness.expires_s)
    windows = (freshness.stale_while_revalidate_s, freshness.stale_if_error_s)
    flags = AUTHORIZED_OK * audience[0] | ANY_COOKIE * audience[1]
    return StoredResponse(KEY, status, headers, length, *times, *windows, flags, meta)


def store(
    *lines: Line,
    request: CacheRequest | None = None,
    status: int = 200,
    delay_s: int = 0,
    policy: SharedCachePolicy = POLICY,
) -> StoredResponse:
    stored = evaluate(*lines, request=request, status=status, delay_s=delay_s, policy=policy)
    assert isinstance(stored, StoredResponse), stored
    return stored


def decide(
    request: CacheRequest,
    stored: StoredResponse | None,
    after_s: int = 0,
    policy: SharedCachePolicy = POLICY,
) -> Action:
    return plan_request(request, stored, NOW_S + after_s, policy).action


def decide_on_failure(
    stored: StoredResponse, after_s: int, policy: SharedCachePolicy
) -> tuple[bool, str]:
    """Return whether the response is served if the origin is unreachable, and the reason code."""
    arguments = (stored.freshness, None, NOW_S + after_s, policy.native)
    return cast("tuple[bool, str]", call_caching_rule("decide_on_failure", *arguments))


def variant_suffix(names: tuple[bytes, ...], values: tuple[bytes | None, ...]) -> bytes:
    """Encode the header names and values that select a variant, as part of its cache key."""
    return bytes(call_caching_rule("variant_suffix", names, values))

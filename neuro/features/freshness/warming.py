"""Cache warming on the operator's request (`ctl warm`).

A URL is fetched like a prefetch: anonymously, from the origin of its site, and in a cluster through
the key's owner. The prefetch budgets do not apply, but the site's limit on background requests and
the origin's connection limit do.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from neuro.edge.browser_headers import NAVIGATION_HEADERS, add_user_agent
from neuro.engine.background_fetches import FetchOutcome, FetchResult
from neuro.engine.http.caching import AS_BROWSERS, ENCODING

if TYPE_CHECKING:
    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.engine.explain_query import ExplainQuery
    from neuro.features.explain.status import Explanation
    from neuro.features.freshness.status import WarmResult

TIMEOUT_S: Final = 60
_RETRY_S: Final = 0.25
_SUCCESSES: Final = (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT, HTTPStatus.NOT_MODIFIED)
_ENCODINGS: Final = {
    b"http": (b"gzip, deflate", AS_BROWSERS),
    b"https": (b"gzip, deflate, br", AS_BROWSERS),
}
"""What browsers accept, by scheme. The response to the shortest list usually serves all of them."""


@runtime_checkable
class Explainer(Protocol):
    """The feature that reports how the node would handle a request."""

    def explain(self, query: ExplainQuery) -> Explanation: ...


async def warm_url(
    query: ExplainQuery, explainer: Explainer, fetcher: BackgroundFetcher
) -> WarmResult:
    """Fetch the variants of a URL that browsers request, unless they are fresh in the cache."""
    result: WarmResult = {"result": "fresh", "reason": ""}
    try:
        async with asyncio.timeout(TIMEOUT_S):
            for encodings in _ENCODINGS[query.scheme]:
                headers = add_user_agent(NAVIGATION_HEADERS.append(ENCODING, encodings))
                variant = replace(query, headers=headers)
                variant_result = await _warm_variant(variant, explainer, fetcher)
                if variant_result is not None:
                    result = variant_result
                if result["reason"]:
                    break
    except TimeoutError:
        return {"result": "failed", "reason": f"not complete within {TIMEOUT_S} s"}
    return result


async def _warm_variant(
    query: ExplainQuery, explainer: Explainer, fetcher: BackgroundFetcher
) -> WarmResult | None:
    """Fetch the variant that a request selects. Return None if that is unnecessary."""
    fetched = FetchResult()
    while True:
        report = explainer.explain(query)
        decision = report["decision"]
        if report["site"] is None:
            return {"result": "failed", "reason": "no site of this node has this URL"}
        if decision["cache_status"] in ("BYPASS", "ERROR"):
            return {"result": "uncacheable", "reason": decision["explanation"]}
        was_sent = fetched.outcome != FetchOutcome.SKIPPED
        stored, freshness = report["stored"], report["freshness"]
        if stored and freshness and freshness["is_fresh"]:
            if stored["status"] not in _SUCCESSES:
                return _describe_status(stored["status"])
            return {"result": "fetched", "reason": ""} if was_sent else None
        if was_sent:
            return _describe_status(fetched.status)
        key = report["key"]["primary"].encode("latin-1")
        fetch = fetcher.warm(key, query.headers, is_stale=decision["cache_status"] == "STALE")
        if fetch is None:
            return {"result": "uncacheable", "reason": "optimized images are not warmed"}
        fetched = await fetch
        if fetched.outcome == FetchOutcome.SKIPPED:
            # Another request is fetching the URL, or the site has too many background requests.
            await asyncio.sleep(_RETRY_S)


def _describe_status(status: int) -> WarmResult:
    """Describe a response that has not warmed the cache. `status` is 0 if there was none."""
    if status in _SUCCESSES:
        return {"result": "uncacheable", "reason": "the response was not stored, or has no TTL"}
    if not status:
        return {"result": "failed", "reason": "the origin is unreachable or overloaded"}
    if status >= HTTPStatus.BAD_REQUEST:
        return {"result": "failed", "reason": f"status {status}"}
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        return {"result": "uncacheable", "reason": f"status {status}; list the redirect's target"}
    return {"result": "uncacheable", "reason": f"status {status}"}

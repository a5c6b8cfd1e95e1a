"""Cache warming on the operator's request (`ctl warm`).

A URL is fetched like a prefetch: without cookies, from the origin of its site, and in a cluster
through the node that is responsible for its key. It waits in the site's queue of background
requests, is not sent while the origin is failing, and obeys the node's rate limits.

It is not charged to the site's budget of origin time. Otherwise, a spent budget could block the
operator's command, or warming could use up the time for detecting changes.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from math import ceil
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from neuro.abi.records import FetchOutcome
from neuro.edge.browser_headers import NAVIGATION_HEADERS, add_user_agent
from neuro.engine.background_fetches import FetchResult
from neuro.engine.http.caching import AS_BROWSERS, ENCODING
from neuro.features.freshness.sending.sender import RETRY_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.engine.explain_query import ExplainQuery
    from neuro.engine.http.headers import Headers
    from neuro.features.explain.status import Explanation
    from neuro.features.freshness.sending.sender import Sender
    from neuro.features.freshness.status import WarmResult

TIMEOUT_S: Final = 60
_SUCCESSES: Final = (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT, HTTPStatus.NOT_MODIFIED)
_ENCODINGS: Final = {
    b"http": (b"gzip, deflate", AS_BROWSERS),
    b"https": (b"gzip, deflate, br", AS_BROWSERS),
}
"""The `Accept-Encoding` values that browsers send, by URL scheme. Cache warming tries each one, but
the response to the first and shortest usually serves the others too.
"""


@runtime_checkable
class Explainer(Protocol):
    """The interface of the feature behind `ctl explain`, which reports how the node would handle a
    request. Cache warming uses it to see whether a URL is cacheable and already fresh.
    """

    def explain(self, query: ExplainQuery) -> Explanation: ...


@dataclass(slots=True)
class _WarmJob:
    """One queued origin fetch for `ctl warm`. Its `result` becomes None if the URL may not be
    fetched in the background.
    """

    start: Callable[[], asyncio.Future[FetchResult] | None]
    result: asyncio.Future[FetchResult | None]

    def begin(self) -> asyncio.Future[FetchResult] | None:
        if self.result.done():  # The operator's request has timed out or was canceled.
            return None
        if (fetch := self.start()) is None:
            self.result.set_result(None)
        return fetch

    def end(self, result: FetchResult, _duration_s: float) -> None:
        if not self.result.done():
            self.result.set_result(result)


async def _send(
    sender: Sender, key: bytes, start: Callable[[], asyncio.Future[FetchResult] | None]
) -> FetchResult | None:
    job = _WarmJob(start, asyncio.get_running_loop().create_future())
    sender.warm(key, job, TIMEOUT_S)
    return await job.result


async def download_file(
    fetcher: BackgroundFetcher, sender: Sender, url: bytes, headers: Headers
) -> FetchResult | None:
    """Download a file such as robots.txt or a sitemap, to find the pages that the operator wants to
    warm. Returns None if the site's rules do not allow the request.
    """
    return await _send(sender, url, partial(fetcher.download, url, headers))


async def warm_url(
    query: ExplainQuery, explainer: Explainer, fetcher: BackgroundFetcher, sender: Sender
) -> WarmResult:
    """Warm the cache with one URL, in each compression that browsers request. Variants that are
    already fresh in the cache are not fetched.
    """
    result: WarmResult = {"result": "fresh", "reason": ""}
    try:
        async with asyncio.timeout(TIMEOUT_S):
            for encodings in _ENCODINGS[query.scheme]:
                headers = add_user_agent(NAVIGATION_HEADERS.append(ENCODING, encodings))
                variant = replace(query, headers=headers)
                variant_result = await _warm_variant(variant, explainer, fetcher, sender)
                if variant_result is not None:
                    result = variant_result
                if result["reason"]:
                    break
    except TimeoutError:
        return {"result": "failed", "reason": f"not complete within {TIMEOUT_S} s"}
    return result


async def _warm_variant(
    query: ExplainQuery, explainer: Explainer, fetcher: BackgroundFetcher, sender: Sender
) -> WarmResult | None:
    """Warm the cache with the one variant of a URL that the headers of `query` select, and return
    the result. Returns None if that variant is already fresh in the cache.
    """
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
        if pause_s := sender.find_pause_s(key):
            return {"result": "failed", "reason": describe_pause(pause_s)}
        is_stale = decision["cache_status"] == "STALE"
        start = partial(fetcher.warm, key, query.headers, is_stale=is_stale)
        if (result := await _send(sender, key, start)) is None:
            return {"result": "uncacheable", "reason": "optimized images are not warmed"}
        fetched = result
        if fetched.outcome == FetchOutcome.SKIPPED:
            # Another request is fetching the URL, or the site has too many background requests.
            await asyncio.sleep(RETRY_S)


def describe_pause(pause_s: float) -> str:
    """Return the error text for an operator whose warming request was not sent, because background
    requests to the origin are paused for another `pause_s`.
    """
    return f"the origin has failed or is busy; try again in {ceil(pause_s):,} s"


def _describe_status(status: int) -> WarmResult:
    """Return the result of `ctl warm` for a URL whose response has not warmed the cache, with the
    reason. `status` is the HTTP status, or 0 if there was no response.
    """
    if status in _SUCCESSES:
        return {"result": "uncacheable", "reason": "the response was not stored, or has no TTL"}
    if not status:
        return {"result": "failed", "reason": "the origin is unreachable or overloaded"}
    if status >= HTTPStatus.BAD_REQUEST:
        return {"result": "failed", "reason": f"status {status}"}
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        return {"result": "uncacheable", "reason": f"status {status}; list the redirect's target"}
    return {"result": "uncacheable", "reason": f"status {status}"}

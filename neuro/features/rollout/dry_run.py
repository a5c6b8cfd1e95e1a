"""Dry run of a revision: replays recent requests through the old and new site rules.

Requests are kept in memory only, with little personal data. For a hit, that is the URL, which the
cache has anyway, and whether it had a session cookie. For other requests, it is header and cookie
names without values, a hash of each query value, and the client's network. No origin is contacted;
that is left to the canary phase.

Requests to which a site rule responded are not replayed, because the engine records no URL for
them. A dry run therefore shows what a revision would newly reject, but not what it would admit.
"""

from __future__ import annotations

import functools
from collections import Counter, deque
from itertools import compress, islice
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi.constants import ACCESS, AccessFlag, Outcome
from neuro.config.rule_sources import RuleLocator
from neuro.edge.sites.host_routing import HostTable
from neuro.edge.sites.site_policy_builder import make_rules
from neuro.engine.access_log_feed import RECORD_FLAGS_OFFSET
from neuro.engine.cache.key import primary_of, url_of
from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import parse_cookies
from neuro.engine.http.semantics import CACHEABLE_METHODS
from neuro.engine.internal_request_info import RequestInfo
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.config.sites.schema import SiteConfig
    from neuro.edge.sites.compiler import Row
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.settings import EdgeSettings, SiteSettings
    from neuro.native import RequestEvent

REQUESTS_MAX: Final = 1_000
CHANGES_MAX: Final = 12
_EXAMPLE_LENGTH_MAX: Final = 120
_RECORD: Final = ACCESS.select("object", "outcome", "flags")
_IS_REPLAYED: Final = bytes(
    not flags & (AccessFlag.SYNTHETIC | AccessFlag.ABORTED) for flags in range(256)
)
_HITS: Final = (Outcome.HIT, Outcome.STALE, Outcome.PREFETCHED)
_KINDS: Final[dict[int, str]] = {Outcome.BYPASS: "bypasses", Outcome.ERROR: "errors"}


class RequestSummary(NamedTuple):
    """Anonymized summary of a recent request, kept for testing a new configuration against it.

    Attributes:
        kind: How the cache handled the request, such as `hits` or `misses`.
        names: Names of its headers, without values.
        cookies: Names of its cookies, without values.
        network: The client's /24 or /48 network; empty for a hit.
    """

    kind: str
    method: bytes
    scheme: bytes
    authority: bytes
    target: bytes
    names: tuple[bytes, ...] = ()
    cookies: tuple[bytes, ...] = ()
    network: str = ""


class HandlingChange(NamedTuple):
    """One way in which a new configuration would handle recent requests differently.

    A dry run also returns one row per `kind` that only reports `total`, so that the totals of
    several nodes can be added up. In such a row, `text` is empty and `changed` is 0.

    Attributes:
        kind: How the cache originally handled the requests, such as `hits` or `misses`.
        text: Description of the difference, such as "would match no site".
        changed: Number of requests that are affected.
        total: Number of replayed requests of this kind.
        example: URL of an affected request if they were hits; otherwise empty.
    """

    kind: str
    text: str
    changed: int
    total: int
    example: str


class RecentRequests:
    """Bounded buffer of a node's recent requests, for dry runs of a new configuration.

    It is filled on the event loop. A cache hit costs only a copy of its binary access record.
    """

    def __init__(self, find_key: Callable[[int], bytes | None]) -> None:
        self._find_key = find_key
        self._records = b""
        self._others: deque[RequestSummary] = deque(maxlen=REQUESTS_MAX)

    def pick(self, block: bytes) -> bytes:
        """Remember the newest `REQUESTS_MAX` of the engine's packed access records in `block`.

        This is a filter callback of the access record feed, which queues the records that it
        returns. It always returns empty bytes, because nothing needs to be queued.
        """
        step, size = _RECORD.size, REQUESTS_MAX * _RECORD.size
        is_replayed = block[RECORD_FLAGS_OFFSET::step].translate(_IS_REPLAYED)
        if 0 in is_replayed:  # A flood that the rules reject must not displace the other requests.
            starts = list(compress(range(0, len(block), step), is_replayed))[-REQUESTS_MAX:]
            block = b"".join([block[start : start + step] for start in starts])
        self._records = (self._records + block[-size:])[-size:]
        return b""

    def record(self, request: RequestEvent, outcome: int) -> None:
        """Record an anonymized summary of a request, unless it was a hit."""
        if outcome in _HITS:
            return
        headers = Headers(request.headers)
        target, _, query = request.target.partition(b"?")
        if query:
            parts = (part.partition(b"=") for part in query.split(b"&"))
            target += b"?" + b"&".join(b"%b=%x" % (name, hash(value)) for name, _, value in parts)
        address = request.client_address
        self._others.append(
            RequestSummary(
                _KINDS.get(outcome, "misses"),
                request.method,
                request.scheme,
                request.authority,
                target,
                tuple([name for name, _ in headers]),
                tuple([name for name, _ in parse_cookies(headers)]) if b"cookie" in headers else (),
                _mask_address(address),
            )
        )

    def gather(self) -> list[RequestSummary]:
        """Return summaries of recent requests, with the same share of hits as real traffic."""
        hits, other_count = [], 0
        for handle, outcome, flags in _RECORD.iter_unpack(self._records):
            if outcome not in _HITS:
                other_count += outcome != Outcome.OBJECT_API
            elif handle and (key := self._find_key(handle)):
                _, scheme, authority, target = split_key(url_of(primary_of(key)))
                if scheme:
                    cookies = (b"hidden",) if flags & AccessFlag.COOKIE else ()
                    hits.append(
                        RequestSummary("hits", b"GET", scheme, authority, target, (), cookies)
                    )
        return [*hits, *islice(reversed(self._others), other_count)]


def _mask_address(address: str) -> str:
    """Return the network address of the client's /24 or /48."""
    if "." in address:
        return address.rpartition(".")[0] + ".0"
    return ":".join(address.partition("::")[0].split(":")[:3]) + "::"


def replay(
    seen: Iterable[RequestSummary],
    old: EdgeSettings,
    new: EdgeSettings,
    locators: tuple[RuleLocator, RuleLocator] | None = None,
) -> list[HandlingChange]:
    """Evaluate the requests in `seen` under the `old` and `new` settings; return the differences.

    The most frequent difference comes first. The list ends with one row per request kind that holds
    only its total. No origin is contacted. May be called from any thread.

    Args:
        locators: Find the file and line of the old and of the new rules.
    """
    locators = locators or (RuleLocator(), RuleLocator())
    tables = [HostTable((h, s) for s in each.sites for h in s.hosts) for each in (old, new)]
    made: dict[int, SiteRules] = {}

    def evaluate(site: SiteSettings | None, request: RequestSummary) -> _Handling:
        if site is None:
            return _Handling("would match no site")
        if id(site) not in made:
            made[id(site)] = make_rules(site)
        return _predict_handling(site, made[id(site)], request)

    @functools.cache
    def find_change(authority: bytes) -> tuple[SiteSettings | None, SiteSettings | None] | None:
        before, after = (table.find(authority) for table in tables)
        return None if before is after or before == after else (before, after)

    @functools.cache  # Most requests are for a few popular URLs.
    def describe(request: RequestSummary) -> str:
        if (sites := find_change(request.authority)) is None:
            return ""
        return _compare(evaluate(sites[0], request), evaluate(sites[1], request), locators)

    totals, counts = Counter[str](), Counter[tuple[str, str]]()
    examples: dict[tuple[str, str], str] = {}
    for request in seen:
        totals[request.kind] += 1
        if text := describe(request):
            counts[request.kind, text] += 1
            if request.kind == "hits":
                url = (request.authority + request.target.partition(b"?")[0])[:_EXAMPLE_LENGTH_MAX]
                examples[request.kind, text] = url.decode("latin-1")
    return [
        *(
            HandlingChange(kind, text, count, totals[kind], examples.get((kind, text), ""))
            for (kind, text), count in counts.most_common(CHANGES_MAX)
        ),
        *(HandlingChange(kind, "", 0, total, "") for kind, total in totals.items()),
    ]


class _Handling(NamedTuple):
    action: str
    site: SiteConfig | None = None
    action_rule: Row | None = None
    key: object = None
    origin_target: bytes = b""
    origins: object = None
    rewrite: Row | None = None
    route: Row | None = None


def _predict_handling(site: SiteSettings, rules: SiteRules, request: RequestSummary) -> _Handling:
    """Predict how a site handles a request, with the engine's function for its rules."""
    lines = [(name, b"1") for name in request.names if name.lower() != b"cookie"]
    if request.cookies:
        lines.append((b"Cookie", b"; ".join(name + b"=1" for name in request.cookies)))
    # If both schemes share a cache key, a hit's key does not show which was used.
    is_shared = request.kind == "hits" and not rules.config.key.scheme
    info = RequestInfo(
        method=request.method,
        target=request.target,
        authority=request.authority,
        key=b"",
        client_address=request.network,
        scheme=b"https" if is_shared else request.scheme,
        location=None,
    )
    info.decision = decision = rules.table.evaluate(
        info, lines, is_miss=request.kind != "hits", has_pass=False
    )
    info.key = url_of(decision.key)
    if (response := decision.response) is not None:
        verb = "rejected" if response.status >= 400 else "served"
        action = f"would be {verb} with status {response.status}"
        return _Handling(action, rules.config, decision.find_responder())
    if (row := next(decision.find("forward_auth"), None)) is not None:
        action = "would require authentication" + (
            "" if decision.bypasses_cache else " and be shared"
        )
    else:
        action = ""
    origins = [member.origin.url for member in site.origin_sets[rules.find_route(info)].members]
    is_cached = request.method in CACHEABLE_METHODS and not decision.bypasses_cache
    return _Handling(
        action or ("would become cacheable" if is_cached else "would bypass the cache"),
        rules.config,
        row or next((each for each in decision.find() if each.bypasses_cache), None),
        (info.key, rules.selecting_names) if is_cached else None,
        rules.origin_target(info, is_cached=is_cached),
        origins,
        next(decision.find("rewrite"), None),
        next(decision.find("route"), None),
    )


def _compare(old: _Handling, new: _Handling, locators: tuple[RuleLocator, RuleLocator]) -> str:
    """Describe the first difference and the rule that causes it; empty if there is none."""

    def find_cause(word: str, before: Row | None, after: Row | None) -> str:
        if after is not None and new.site is not None:
            return f" {word} {locators[1].locate(new.site, after.table, after.index)}"
        if before is not None and old.site is not None and new.site is not None:
            return f" without {locators[0].locate(old.site, before.table, before.index)}"
        return ""

    if old.action != new.action:
        word = "by" if new.origins is None else "because of"
        return new.action + find_cause(word, old.action_rule, new.action_rule)
    if old.key != new.key:
        if old.site is None or new.site is None or old.site.key == new.site.key:
            return "would get a different cache key"
        return f"would get a different cache key from {locators[1].locate(new.site, 'key', 0)}"
    if old.origin_target != new.origin_target:
        text = "would request a different path from the origin"
        for before, after in ((old.rewrite, new.rewrite), (old.route, new.route)):
            if (before and before.action) != (after and after.action):
                return text + find_cause("because of", before, after)
        return text
    if old.origins != new.origins:
        return "would go to a different origin" + find_cause("because of", old.route, new.route)
    return ""

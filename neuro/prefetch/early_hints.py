"""What browsers are told before they ask, by what visitors of a page did so far.

Owns the words: `Link` fields for what a page is made of, which also go ahead of it as 103 Early
Hints, and the speculation rules that name the pages visitors go to next. Both only for sites that
want it, for pages that may be stored for everybody, and for URLs that several clients have asked
for (neuro.prefetch.url_tracker). Never a decision about what the node itself fetches.

Source: RFC 8297; RFC 8288; HTML Standard section 7.6 (speculative loading).
"""

from __future__ import annotations

import json
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Protocol
from urllib.parse import quote, unquote

from neuro.cache import Outcome
from neuro.cache.key import primary_of
from neuro.cache.sensitive_urls import find_secret
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.dates import format_date
from neuro.http.headers import Fields
from neuro.proxy.router import RULES_PATH

if TYPE_CHECKING:
    from neuro.cache import StorePlan
    from neuro.config.sites.schema import SiteConfig
    from neuro.prefetch.predictor_thread import Forecast
    from neuro.proxy.session import ClientExchange

RULES_TYPE: Final = b"application/speculationrules+json"
RULES_TTL_S: Final = 300
"""For the browser: ways change slowly, and each view of a page asks."""
TAG: Final = "neurocache"
"""In Sec-Speculation-Tags of what browsers fetch by these rules."""
NEXT_MAX: Final = 4
SHARE_MIN: Final = 0.1
HINTS_MAX: Final = 8
CLIENTS_MAX: Final = 4_096
_HTML: Final = b"text/html"
_OK: Final = 200


class HintSource(Protocol):
    """The parts of the prefetch scheduler that hints are computed from and counted in."""

    @property
    def forecast(self) -> Forecast | None: ...

    @property
    def hints(self) -> HintCounts: ...


@dataclass(slots=True)
class HintCounts:
    """What browsers were told, and what came of it; since the start, for all sites."""

    early: int = 0
    """Pages whose parts were named while their visitors waited."""
    rules: int = 0
    """Views of pages whose browsers got rules with at least one page."""
    used: int = 0
    """Of these, how often the next page was one of those."""
    told: OrderedDict[int, list[str]] = field(default_factory=OrderedDict, repr=False)
    """What each client was told last. A hash of his address, which dies with the process."""

    def note_view(self, client: str, page: str, following: list[str]) -> None:
        """A browser shows a page, and is told what may follow."""
        number = hash(client)
        self.used += page in self.told.pop(number, ())
        if following:
            self.rules += 1
            self.told[number] = following
            if len(self.told) > CLIENTS_MAX:
                self.told.popitem(last=False)

    def describe(self) -> dict[str, int]:
        """The counts by name."""
        return {"early": self.early, "rules": self.rules, "used": self.used}


class SiteHints:
    """Those of one site; a node that does not predict has none."""

    def __init__(self, prediction: HintSource | None, site: SiteConfig) -> None:
        self._prediction = prediction
        self._has_links = site.early_hints
        self.has_rules = site.speculation_rules

    def find_links(self, key: bytes) -> Fields | None:
        """Link fields for the styles and scripts of a page that is known; None: there are none."""
        forecast = self._find_forecast()
        if forecast is None or not self._has_links:
            return None
        lines = [
            (b"Link", f"<{_refer_to(part)}>; rel=preload; as={kind}".encode("latin-1"))
            for part in forecast.pages.find_parts(key.decode("latin-1"))
            if (kind := _find_kind(part))
        ]
        return Fields(lines[:HINTS_MAX]) if lines else None

    def find_early(self, key: bytes) -> Fields | None:
        """The same, to be sent ahead of a page that its visitor has to wait for."""
        links = self.find_links(key)
        if links is not None and self._prediction is not None:
            self._prediction.hints.early += 1
        return links

    def find_lines(self, plan: StorePlan) -> Fields | None:
        """What is added to a page that will be stored; None: nothing."""
        if not (self._has_links or self.has_rules):
            return None
        key = primary_of(plan.key)
        media_type = plan.fields.get(b"content-type") or b""
        is_page = plan.status == _OK and media_type.lower().startswith(_HTML)
        if not is_page or not plan.may_share or find_secret(key):
            return None
        lines = Fields()
        if b"link" not in plan.fields:
            lines = self.find_links(key) or lines
        if self.has_rules and b"speculation-rules" not in plan.fields:
            page = quote(_target_of(key.decode("latin-1")), safe="", encoding="latin-1")
            place = b'"%b%b"' % (RULES_PATH, page.encode("ascii"))
            lines = lines.append(b"Speculation-Rules", place)
        return lines

    def answer_rules(self, exchange: ClientExchange, now_s: int) -> None:
        """Answers a browser that asks for the rules of a page."""
        exchange.reason = "speculation-rules"
        fields = Fields(
            (
                (b"Date", format_date(now_s)),
                (b"Content-Type", RULES_TYPE),
                (b"Cache-Control", b"private, max-age=%d" % RULES_TTL_S),
                (b"Cache-Status", CacheStatus(detail=b"speculation-rules").to_bytes()),
            )
        )
        site, _, path = exchange.request.key.decode("latin-1").partition(RULES_PATH.decode())
        page = site + unquote(path, encoding="latin-1")
        following = self._find_following(site, page)
        if self._prediction is not None:
            client = exchange.request.client_address
            self._prediction.hints.note_view(client, page, following)
        rule = {"tag": TAG, "urls": list(map(_refer_to, following)), "eagerness": "moderate"}
        rules = json.dumps({"prefetch": [rule]} if following else {})
        exchange.answer_bytes(200, fields, rules.encode("ascii"), outcome=Outcome.BYPASS)

    def _find_following(self, site: str, page: str) -> list[str]:
        """Where visitors of a page go next.

        Browsers act on it when somebody points at a link. What they fetched by themselves would
        make each next page as frequent as it was thought to be.
        """
        forecast = self._find_forecast()
        if forecast is None:
            return []
        found = [
            url
            for url, share in forecast.ways.find(page)
            if share >= SHARE_MIN and url.startswith(site + "/") and forecast.pages.may_fetch(url)
        ]
        return found[:NEXT_MAX]

    def _find_forecast(self) -> Forecast | None:
        return None if self._prediction is None else self._prediction.forecast


def _target_of(url: str) -> str:
    """Path and query."""
    return url[url.index("/", url.index("://") + 3) :]


def _refer_to(url: str) -> str:
    """The same as a reference. One that began with two slashes would name another host, and anybody
    can ask for such a path; browsers take a backslash for one. Source: RFC 3986 section 4.2."""
    target = _target_of(url)
    return f"/.{target}" if target.startswith(("//", "/\\")) else target


def _find_kind(url: str) -> str:
    """What a browser is to load it as; empty: it is not in its way."""
    path = url.partition("?")[0]
    return "style" if path.endswith(".css") else "script" if path.endswith(".js") else ""

"""Priority classes and queue timeouts for requests to an overloaded origin.

Classification only orders requests, so a mistake costs a user one 3 s waiting page.

Clients that did retry rank above those that merely look like browsers. Signals that anyone can
forge (a cookie, `Authorization`, a method, a path) skip the waiting page and are prioritized, but
only for a share of the slots. Beyond that share, they rank below clients with stronger evidence.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, cast

from neuro.engine.request_info import asker_of, is_for_everybody
from neuro.http.headers import Fields
from neuro.http.proxying.ignored_cookies import cookies_of
from neuro.http.proxying.implicit_vary import GROUPS
from neuro.http.proxying.name_patterns import NamePatterns
from neuro.overload.admission import Claim
from neuro.overload.client_history import EARLIEST_S, HAD_MAX, PROOF, TICKET, Recent, prove
from neuro.overload.rating import Rating, Standing
from neuro.overload.verified_bots import find_domains
from neuro.rules.matchers import NetworkSet, PathSet, has_cookie, normal_path, path_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.engine.request_info import AnyRequest
    from neuro.native import RequestEvent
    from neuro.overload.admission import Line
    from neuro.overload.client_history import Visitors
    from neuro.overload.verified_bots import SearchEngines
    from neuro.rules.site_rules import SiteRules

NEW_PAGE_S: Final = 1.0
PAGE_S: Final = 5.0
"""Queue timeout for page navigations, after which a waiting page is better than a blank window."""
PROGRAM_S: Final = 10.0
LONGEST_S: Final = 30.0
"""Queue timeout for likely users' requests that cannot be retried, such as forms and images."""
PART_WEIGHT: Final = 0.25
"""Usage charged for a request other than a page navigation, relative to one page."""

_OPEN_PATHS: Final = PathSet(("/.well-known/*", "/robots.txt", "/favicon.ico"))
_BROWSERS: Final = (b"mozilla/", b"opera/", b"lynx/", b"w3m/", b"links ", b"elinks/", b"dillo/")
_PROGRAMS: Final = re.compile(rb"compatible;|bot\b|crawl|spider|https?:")
_PURPOSES: Final = frozenset(GROUPS[b"sec-purpose"])


# The names that `ctl explain` shows.
_CLASS_NAMES: Final = {
    Standing.KNOWN: "trusted",
    Standing.SCRIPT: "retried-with-js",
    Standing.REGULAR: "returning",
    Standing.BACK: "retried",
    Standing.HEAVY: "heavy",
    Standing.SPARED: "no-waiting-page",
    Standing.PROGRAM: "non-browser",
    Standing.NEW: "new",
    Standing.AHEAD: "background",
}


def _rank(standing: Standing, had: int = 0) -> int:
    return standing * (HAD_MAX + 1) + had


_AHEAD: Final = _rank(Standing.AHEAD)
_OWN: Final = Rating(Standing.AHEAD, _AHEAD, PROGRAM_S, "background request", is_of_client=False)
_PREFETCH: Final = Rating(Standing.AHEAD, _AHEAD, 0.0, "browser prefetch")
_OF_NODE: Final = Rating(
    Standing.NEW, _rank(Standing.NEW), 0.0, "request from a peer", is_of_client=False
)
"""A peer gets only a free slot. Otherwise it queues the request itself, as it knows the client."""


class SiteLine:
    """Per-site classifier that assigns priorities to requests during origin overload."""

    def __init__(
        self, rules: SiteRules, lines: Sequence[Line], visitors: Visitors, engines: SearchEngines
    ) -> None:
        config = rules.config.overload
        self.title = rules.title
        self.has_line = config.mode == "auto"
        self.is_watching = config.mode == "dry-run"
        self.visitors = visitors
        self._lines = lines
        self._engines = engines
        self._first = PathSet(config.priority_paths)
        self._members = NamePatterns(name.encode("ascii") for name in config.session_cookies)
        self._harmless = rules.harmless_cookies
        self._exempt = NetworkSet(rules.config.limits.exempt)
        self._waited: Recent[bool] = Recent(600.0)

    def rate(self, claim: Claim) -> Rating:
        """Return a request's priority, and charge the request to its client's recent usage."""
        facts = claim.facts
        if is_for_everybody(facts):
            return _OWN
        if asker_of(facts) and not claim.is_sequel:
            return _OF_NODE
        return self._rate(facts, _fields_of(facts), is_sequel=claim.is_sequel, is_real=True)

    def would_send_away(self, claim: Claim) -> bool:
        """Whether the request would get the waiting page if all slots were in use."""
        if is_for_everybody(claim.facts) or claim.is_sequel:
            return False
        rating = self._rate(claim.facts, _fields_of(claim.facts))
        return rating.standing is Standing.NEW

    def lend(self, facts: AnyRequest) -> None:
        """Pass a collapsed request's priority to the possibly queued fetch that it waits for."""
        for line in self._lines:
            if line.strain.is_in_force and self.has_line:
                line.lend(Claim(self, facts))

    def note_waited(self, facts: AnyRequest) -> None:
        """Record that a request was queued, so that `was_queued` can report it."""
        self._waited.put(cast("RequestEvent", facts).request, True, self._lines[0].strain.now_s())

    def has_waited(self, facts: RequestEvent) -> bool:
        """Whether the request had to wait in an origin's admission queue."""
        waited = self._waited
        return bool(waited and waited.get(facts.request, self._lines[0].strain.now_s()))

    def explain(self, facts: AnyRequest, fields: Fields) -> str | None:
        """Describe how overload protection would treat a request that needs the origin.

        Returns None if protection is off or none of the site's origins is overloaded.
        """
        line = next((line for line in self._lines if line.strain.is_suffering), None)
        if line is None or not (self.has_line or self.is_watching):
            return None
        rating = self._rate(facts, fields)
        said = f"priority class {_CLASS_NAMES[rating.standing]} ({rating.why})"
        if self.is_watching:
            return f"{said}: sent immediately, because overload protection is in dry-run mode"
        if line.admits(line.add_past(rating, facts), facts.client_address):
            return f"{said}: sent immediately, because a slot is free"
        wait = f"estimated queue time {line.guess_wait_s(rating.rank):.1f} s"
        end = "waiting page" if rating.is_page else "503 with Retry-After"
        if line.is_hopeless(rating):
            return f"{said}, {wait}: {end}"
        wait = "prioritized" if rating.is_in_front and line.has_room_in_front else wait
        return f"{said}, {wait}; if still queued after {rating.patience_s:.0f} s: {end}"

    # ------------------------------------------------------------- helpers

    def _rate(
        self, facts: AnyRequest, fields: Fields, *, is_sequel: bool = False, is_real: bool = False
    ) -> Rating:
        address, visitors = facts.client_address, self.visitors
        if address in self._exempt:
            return Rating(Standing.KNOWN, _rank(Standing.KNOWN), LONGEST_S, "exempt network")
        if fields.has_any(_PURPOSES) and not is_sequel:
            return _PREFETCH
        agent = (fields.get(b"user-agent") or b"").lower()
        domains = find_domains(agent)
        if domains and is_real:
            self._engines.verify(address, domains)
        is_engine = bool(domains) and self._engines.is_verified(address)
        spared = "resumed download" if is_sequel else self._find_excuse(facts, fields)
        is_page = not (spared or domains) and _is_page(facts.method, agent, fields)
        cookies = dict(cookies_of(fields))
        age_s = visitors.tickets.find_age_s(cookies.get(TICKET, b""))
        ticket = b"" if age_s is None else cookies[TICKET]
        if ticket and not visitors.may_hold(address, ticket, is_noted=is_real):
            ticket = b""
        due = ticket if age_s is not None and age_s >= EARLIEST_S else b""
        is_back = bool(due) or visitors.is_back(address) or visitors.is_awaited(address, facts.key)
        is_regular = not is_engine and visitors.is_regular(address)
        if is_back and is_regular:
            standing, why = Standing.KNOWN, "returning client that retried"
        elif due and cookies.get(PROOF) == prove(due):
            standing, why = Standing.SCRIPT, "retried and passed the JavaScript check"
        elif is_regular or is_engine:
            standing, why = (
                Standing.REGULAR,
                "verified search engine bot" if is_engine else "returning client",
            )
        elif is_back:
            standing, why = Standing.BACK, "retried"
        elif spared:
            standing, why = Standing.SPARED, spared
        else:
            standing, why = Standing.NEW if is_page else Standing.PROGRAM, "new client"
        weight = 0.0 if is_sequel or not is_real else 1.0 if is_page else PART_WEIGHT
        had = visitors.weigh(address, due, weight)
        patience_s = _PATIENCE_S.get(standing, PAGE_S if is_page else LONGEST_S)
        is_in_front = had < HAD_MAX and not is_page and bool(spared or is_regular)
        rank = _rank(standing, had)
        if had == HAD_MAX and standing < Standing.HEAVY:
            standing, rank = Standing.HEAVY, _rank(Standing.HEAVY, standing)
            why += ", with many recent requests"
        return Rating(
            *(standing, rank, patience_s, why),
            is_page=is_page,
            is_in_front=is_in_front,
            is_regular=is_regular,
            has_come_back=is_real and is_back and visitors.note_back(address, due),
            ticket=ticket,
        )

    def _find_excuse(self, facts: AnyRequest, fields: Fields) -> str:
        """Return why a request is exempt from the waiting page, or "" if it is not."""
        if facts.method not in (b"GET", b"HEAD"):
            return "method other than GET or HEAD"
        if b"authorization" in fields:
            return "has an Authorization header"
        members = self._members
        if has_cookie(fields, members) if members else not self._harmless.are_all_of(fields):
            return "has a session cookie"
        path = path_of(facts.target)
        normal = normal_path(path)
        if _OPEN_PATHS.covers(path, normal) or self._first.covers(path, normal):
            return "priority path"
        return ""


_PATIENCE_S: Final = {Standing.NEW: NEW_PAGE_S, Standing.PROGRAM: PROGRAM_S}


def _fields_of(facts: AnyRequest) -> Fields:
    """Return the original headers, before queue cookies are stripped for cache and origin."""
    return Fields(cast("RequestEvent", facts).fields)


def _is_page(method: bytes, agent: bytes, fields: Fields) -> bool:
    """Whether the request is a browser navigation, which can show and reload a waiting page."""
    if method != b"GET" or not agent.startswith(_BROWSERS) or _PROGRAMS.search(agent):
        return False
    if fields.get(b"sec-fetch-mode") not in (None, b"navigate") or b"range" in fields:
        return False
    is_of_script = (fields.get(b"x-requested-with") or b"").lower() == b"xmlhttprequest"
    return not is_of_script and (fields.get(b"accept") or b"").lower().startswith(b"text/html")

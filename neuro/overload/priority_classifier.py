"""Priority classes and queue timeouts for requests to an overloaded origin.

Classification only orders requests, so a mistake costs a user one 3 s waiting page.

Clients that did retry rank above those that merely look like browsers. Signals that anyone can
forge (a cookie, `Authorization`, a method, a path) skip the waiting page and are prioritized, but
only for a share of the slots. Beyond that share, they rank below clients with stronger evidence.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, cast

from neuro.config.sites.conditions import Conditions
from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import IMPLICIT_VARY_GROUPS, parse_cookies
from neuro.engine.internal_request_info import is_background_request
from neuro.overload.admission import Admission
from neuro.overload.client_history import (
    EARLIEST_RETRY_S,
    JS_CHECK_COOKIE,
    QUEUE_COOKIE,
    USAGE_MAX,
    compute_js_check,
)
from neuro.overload.priority_class import Priority, PriorityClass
from neuro.overload.verified_bots import find_domains
from neuro.sites.condition_encoding import PathMode
from neuro.sites.rule_table import ConditionList

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.engine.internal_request_info import AnyRequest
    from neuro.native import RequestEvent
    from neuro.overload.admission import AdmissionController
    from neuro.overload.client_history import ClientHistory
    from neuro.overload.verified_bots import BotVerifier
    from neuro.sites.site_rules import SiteRules

NEW_PAGE_S: Final = 1.0
PAGE_S: Final = 5.0
"""Queue timeout for page navigations, after which a waiting page is better than a blank window."""
NON_BROWSER_S: Final = 10.0
LONGEST_S: Final = 30.0
"""Queue timeout for likely users' requests that cannot be retried, such as forms and images."""
SUBRESOURCE_WEIGHT: Final = 0.25
"""Usage charged for a request other than a page navigation, relative to one page."""

_OPEN_PATHS: Final = ("/.well-known/*", "/robots.txt", "/favicon.ico")
_BROWSERS: Final = (b"mozilla/", b"opera/", b"lynx/", b"w3m/", b"links ", b"elinks/", b"dillo/")
_BOT_PATTERN: Final = re.compile(rb"compatible;|bot\b|crawl|spider|https?:")
_PURPOSES: Final = frozenset(IMPLICIT_VARY_GROUPS[b"sec-purpose"])


# The names that `ctl explain` shows.
_CLASS_NAMES: Final = {
    PriorityClass.TRUSTED: "trusted",
    PriorityClass.RETRIED_WITH_JS: "retried-with-js",
    PriorityClass.RETURNING: "returning",
    PriorityClass.RETRIED: "retried",
    PriorityClass.HEAVY: "heavy",
    PriorityClass.NO_WAITING_PAGE: "no-waiting-page",
    PriorityClass.NON_BROWSER: "non-browser",
    PriorityClass.NEW: "new",
    PriorityClass.BACKGROUND: "background",
}


def _rank(priority_class: PriorityClass, usage: int = 0) -> int:
    return priority_class * (USAGE_MAX + 1) + usage


_BACKGROUND: Final = _rank(PriorityClass.BACKGROUND)
_BACKGROUND_PRIORITY: Final = Priority(
    PriorityClass.BACKGROUND, _BACKGROUND, NON_BROWSER_S, "background request", is_from_client=False
)
_PREFETCH: Final = Priority(PriorityClass.BACKGROUND, _BACKGROUND, 0.0, "browser prefetch")
_PEER_PRIORITY: Final = Priority(
    PriorityClass.NEW, _rank(PriorityClass.NEW), 0.0, "request from a peer", is_from_client=False
)
"""A peer gets only a free slot. Otherwise it queues the request itself, as it knows the client."""


class PriorityClassifier:
    """Per-site classifier that assigns priorities to requests during origin overload."""

    def __init__(
        self,
        rules: SiteRules,
        controllers: Sequence[AdmissionController],
        clients: ClientHistory,
        bots: BotVerifier,
    ) -> None:
        config = rules.config.overload
        self.title = rules.title
        self.is_enabled = config.mode == "auto"
        self.is_dry_run = config.mode == "dry-run"
        self._has_challenge = self.is_enabled and config.challenge
        self.clients = clients
        self._controllers = controllers
        self._bots = bots
        sessions, exempt = config.session_cookies, rules.config.limits.exempt
        self._session_cookies = (
            ConditionList([Conditions(cookies=sessions)], PathMode.STRICT) if sessions else None
        )
        self._priority_paths = ConditionList(
            [Conditions(path=_OPEN_PATHS + config.priority_paths)], PathMode.STRICT
        )
        self._exempt = ConditionList(
            [Conditions(networks=exempt)] if exempt else [], PathMode.STRICT
        )
        self._ignored_cookies = rules.ignored_cookies

    def classify(self, admission: Admission) -> Priority:
        """Return a request's priority in the queue of an overloaded origin.

        The request also counts toward its client's recent usage, which lowers the priority of that
        client's later requests.
        """
        info = admission.info
        if is_background_request(info):
            return _BACKGROUND_PRIORITY
        if admission.is_from_peer and not admission.is_continuation:
            return _PEER_PRIORITY
        return self._classify(
            info,
            _original_headers(info),
            is_continuation=admission.is_continuation,
            is_real=True,
            has_pass=admission.has_pass,
        )

    def try_challenge(self, admission: Admission, url: str, *, is_shown: bool) -> bool:
        """Whether a request for the origin at `url` gets the challenge. If so, count it.

        Args:
            is_shown: Whether a client would get the challenge page.
        """
        info = admission.info
        is_exempt = admission.has_pass or admission.is_continuation or is_background_request(info)
        if is_exempt or not self._has_challenge:
            return False
        controller = next((each for each in self._controllers if each.url == url), None)
        if controller is None or not controller.limiter.is_enforced:
            return False
        if not self._needs_pass(info, _original_headers(info)):
            return False
        controller.limiter.record_challenge()
        if is_shown:
            self.clients.record_shed(info.client_address, info.key)
            self.clients.shed_by_site[self.title] += 1
            controller.counts.requests += 1
            controller.counts.challenged += 1
        return True

    def would_shed(self, admission: Admission) -> bool:
        """Whether the request would get the waiting page if all slots were in use."""
        if is_background_request(admission.info) or admission.is_continuation:
            return False
        priority = self._classify(admission.info, _original_headers(admission.info))
        return priority.priority_class is PriorityClass.NEW

    def donate_priority(self, info: AnyRequest) -> None:
        """Let a queued origin fetch inherit the priority of the request `info`, which waits for it.

        This prevents priority inversion when concurrent misses for one object share a fetch.
        """
        for controller in self._controllers:
            if controller.limiter.is_enforced and self.is_enabled:
                controller.donate_priority(Admission(self, info))

    def explain(self, info: AnyRequest, headers: Headers, urls: frozenset[str]) -> str | None:
        """Describe how overload protection would treat a request that needs the origin.

        Returns None if protection is off or none of the request's origins, `urls`, is overloaded.
        """
        own = (controller for controller in self._controllers if controller.url in urls)
        controller = next((each for each in own if each.limiter.is_overloaded), None)
        if controller is None or not (self.is_enabled or self.is_dry_run):
            return None
        if self._has_challenge and self._needs_pass(info, headers):
            return "new client: proof-of-work challenge, unless it has a valid pass"
        priority = self._classify(info, headers)
        summary = f"priority class {_CLASS_NAMES[priority.priority_class]} ({priority.reason})"
        if self.is_dry_run:
            return f"{summary}: sent immediately, because overload protection is in dry-run mode"
        if controller.admits(controller.apply_history(priority, info), info.client_address):
            return f"{summary}: sent immediately, because a slot is free"
        wait = f"estimated queue time {controller.estimate_wait_s(priority.rank):.1f} s"
        end = "waiting page" if priority.is_page else "503 with Retry-After"
        if controller.should_shed_now(priority):
            return f"{summary}, {wait}: {end}"
        wait = (
            "prioritized" if priority.is_prioritized and controller.has_priority_capacity else wait
        )
        return f"{summary}, {wait}; if still queued after {priority.timeout_s:.0f} s: {end}"

    # ------------------------------------------------------------- helpers

    def _needs_pass(self, info: AnyRequest, headers: Headers) -> bool:
        """Whether a new browser requests a page. Cookies, which crawlers have, do not matter."""
        agent = (headers.get(b"user-agent") or b"").lower()
        if not _is_page(info.method, agent, headers) or find_domains(agent):
            return False
        is_known = self.clients.is_returning(info.client_address) or self._has_waited(info)
        return not (is_known or self._exempt.find(info) or self._priority_paths.find(info))

    def _has_waited(self, info: AnyRequest) -> bool:
        """Whether the client's address has retried after a 503, now or recently."""
        address = info.client_address
        return self.clients.has_retried(address) or self.clients.is_retry_due(address, info.key)

    def _classify(
        self,
        info: AnyRequest,
        headers: Headers,
        *,
        is_continuation: bool = False,
        is_real: bool = False,
        has_pass: bool = False,
    ) -> Priority:
        address, clients = info.client_address, self.clients
        if self._exempt.find(info):
            return Priority(
                PriorityClass.TRUSTED, _rank(PriorityClass.TRUSTED), LONGEST_S, "exempt network"
            )
        if headers.has_any(_PURPOSES) and not is_continuation:
            return _PREFETCH
        agent = (headers.get(b"user-agent") or b"").lower()
        domains = find_domains(agent)
        if domains and is_real:
            self._bots.verify(address, domains)
        is_verified_bot = bool(domains) and self._bots.is_verified(address)
        exemption = "resumed download" if is_continuation else self._find_exemption(info, headers)
        is_page = not (exemption or domains) and _is_page(info.method, agent, headers)
        is_queued = any(QUEUE_COOKIE in line for line in headers.get_all(b"cookie"))
        cookies = dict(parse_cookies(headers)) if is_queued else {}
        age_s = clients.cookies.find_age_s(cookies.get(QUEUE_COOKIE, b""))
        queue_cookie = b"" if age_s is None else cookies[QUEUE_COOKIE]
        if queue_cookie and not clients.may_use_cookie(
            address, queue_cookie, should_record=is_real
        ):
            queue_cookie = b""
        due = queue_cookie if age_s is not None and age_s >= EARLIEST_RETRY_S else b""
        has_retried = has_pass or bool(due) or self._has_waited(info)
        is_returning = not is_verified_bot and clients.is_returning(address)
        if has_retried and is_returning:
            priority_class, reason = PriorityClass.TRUSTED, "returning client that retried"
        elif has_pass or (due and cookies.get(JS_CHECK_COOKIE) == compute_js_check(due)):
            priority_class = PriorityClass.RETRIED_WITH_JS
            reason = "retried and passed the JavaScript check"
        elif is_returning or is_verified_bot:
            priority_class = PriorityClass.RETURNING
            reason = "verified search engine bot" if is_verified_bot else "returning client"
        elif has_retried:
            priority_class, reason = PriorityClass.RETRIED, "retried"
        elif exemption:
            priority_class, reason = PriorityClass.NO_WAITING_PAGE, exemption
        else:
            priority_class = PriorityClass.NEW if is_page else PriorityClass.NON_BROWSER
            reason = "new client"
        weight = 0.0 if is_continuation or not is_real else 1.0 if is_page else SUBRESOURCE_WEIGHT
        usage = clients.charge_usage(address, due, weight)
        timeout_s = _TIMEOUTS_S.get(priority_class, PAGE_S if is_page else LONGEST_S)
        is_prioritized = usage < USAGE_MAX and not is_page and bool(exemption or is_returning)
        rank = _rank(priority_class, usage)
        if usage == USAGE_MAX and priority_class < PriorityClass.HEAVY:
            priority_class, rank = PriorityClass.HEAVY, _rank(PriorityClass.HEAVY, priority_class)
            reason += ", with many recent requests"
        return Priority(
            *(priority_class, rank, timeout_s, reason),
            is_page=is_page,
            is_prioritized=is_prioritized,
            is_returning=is_returning,
            is_first_retry=is_real and has_retried and clients.record_retry(address, due),
            queue_cookie=queue_cookie,
        )

    def _find_exemption(self, info: AnyRequest, headers: Headers) -> str:
        """Return why a request is exempt from the waiting page, or "" if it is not."""
        if info.method not in (b"GET", b"HEAD"):
            return "method other than GET or HEAD"
        if b"authorization" in headers:
            return "has an Authorization header"
        session_cookies = self._session_cookies
        if (
            session_cookies.find(info, headers)
            if session_cookies
            else not self._ignored_cookies.covers_all(headers)
        ):
            return "has a session cookie"
        if self._priority_paths.find(info):
            return "priority path"
        return ""


_TIMEOUTS_S: Final = {PriorityClass.NEW: NEW_PAGE_S, PriorityClass.NON_BROWSER: NON_BROWSER_S}


def _original_headers(info: AnyRequest) -> Headers:
    """Return the original headers, before queue cookies are stripped for cache and origin."""
    return Headers(cast("RequestEvent", info).headers)


def _is_page(method: bytes, agent: bytes, headers: Headers) -> bool:
    """Whether the request is a browser navigation, which can show and reload a waiting page."""
    if method != b"GET" or not agent.startswith(_BROWSERS) or _BOT_PATTERN.search(agent):
        return False
    if headers.get(b"sec-fetch-mode") not in (None, b"navigate") or b"range" in headers:
        return False
    is_of_script = (headers.get(b"x-requested-with") or b"").lower() == b"xmlhttprequest"
    return not is_of_script and (headers.get(b"accept") or b"").lower().startswith(b"text/html")

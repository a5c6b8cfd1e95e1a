"""The permitted differences: one function for each section of "Differences in a browser".

A function is named after its section in docs/reference/browser-differences.md, and returns whether
that section describes a difference. It uses only what the visitor and the origin can observe.

The recipes' background checks need no rule. The shop's public pages never change, so a copy after its
TTL equals the origin's. A check of an uncacheable URL would have no visitor's address.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from tests.applications.browser.shop import REUSABLE_PAGE, STRICT_COOKIE, Received, describe_state
from tests.applications.browser.visitor import Observation
from tests.applications.browser.visits import Visit

IGNORED_COOKIE = "_ga=1"


@dataclass(frozen=True)
class Difference:
    """A member of `Observation` that differs after one step of a visit."""

    member: str
    visit: Visit
    direct: Observation
    proxied: Observation
    earlier: list[Observation]
    """The observations of the earlier steps through the node."""

    @property
    def steps(self) -> tuple[str, ...]:
        """The steps so far. The last one has shown the difference."""
        return self.visit.steps[: len(self.earlier) + 1]

    @property
    def is_only_in_state(self) -> bool:
        """Whether both browsers show the same page, but for different cookies."""
        direct, proxied = (
            [heading.partition(" ")[0] for heading in each.headings]
            for each in (self.direct, self.proxied)
        )
        return self.member == "headings" and direct == proxied

    @property
    def is_challenged(self) -> bool:
        return "challenge" in self.proxied.events

    @property
    def was_challenged(self) -> bool:
        return any("challenge" in each.events for each in self.earlier)


def repeated_navigations(difference: Difference) -> bool:
    is_from_history = difference.steps[-1] in ("reload", "back", "forward")
    direct, proxied = difference.direct.requests, _without_reduced(difference.proxied.requests)
    return (
        difference.member == "requests"
        and (difference.is_challenged or (is_from_history and difference.was_challenged))
        and len(direct) == len(proxied)
        and all(_is_repetition(*pair, difference) for pair in zip(direct, proxied, strict=True))
    )


def _is_repetition(first: Received, repeated: Received, difference: Difference) -> bool:
    scheme = difference.visit.scheme
    own = f"{scheme}://{difference.visit.site.get_host(scheme)}"
    is_own = (first.referer or "").startswith(own)
    keeps_cookies = is_own or first.fetch_site == "none"
    fetch_sites = {"none": "same-origin", "same-site": "cross-site"}
    expected = first._replace(
        cookies=first.cookies if keeps_cookies else first.cookies - {STRICT_COOKIE},
        fetch_site=fetch_sites.get(first.fetch_site or "", first.fetch_site),
        referer=own + first.target if is_own else None,
    )
    return repeated == first or (first.method == "GET" and repeated == expected)


def forms_without_a_pass(difference: Difference) -> bool:
    visit = difference.visit
    if not difference.steps[-1].startswith("click post") or difference.proxied.requests:
        return False
    is_cross_site = difference.steps[-2] == "leave cross-site"
    lacks_pass = is_cross_site and (visit.scheme == "http" or not visit.has_javascript)
    is_reported = "has not been sent" in difference.proxied.text
    return is_reported and (lacks_pass or not difference.was_challenged)


def frames_in_other_sites(difference: Difference) -> bool:
    is_embedded = difference.steps[-1].startswith("embed")
    is_anonymous = all(
        not each.cookies and each.fetch_site == "cross-site" for each in difference.proxied.requests
    )
    visit, is_same_site = difference.visit, difference.steps[-1] == "embed same-site"
    must_load = is_same_site and visit.scheme == "https" and visit.has_javascript
    if must_load and difference.member == "headings" and not difference.is_only_in_state:
        return False
    return is_embedded and difference.is_challenged and is_anonymous


def offline_pages(difference: Difference) -> bool:
    return (
        difference.visit.site.challenge != "off"
        and not difference.was_challenged
        and difference.proxied.headings[-1:] == ("Offline",)
        and difference.proxied.text.endswith("403")
    )


def browsers_without_javascript(difference: Difference) -> bool:
    if difference.visit.has_javascript:
        return False
    if difference.steps[-1] == "back":
        return difference.was_challenged and difference.proxied.url == difference.earlier[-1].url
    is_fragment_lost = difference.proxied.url == difference.direct.url.partition("#")[0]
    return difference.member == "url" and difference.is_challenged and is_fragment_lost


def cookies_set_by_scripts(difference: Difference) -> bool:
    states = set[str]()  # The states since the last step that has certainly sent a request.
    for step, observation in zip(difference.steps, difference.earlier, strict=False):
        if not re.match("cookie|hover|purge|.*#", step):
            states.clear()
        states.add(describe_state(observation.cookies))
    return (
        difference.is_only_in_state
        and "navigational-prefetch" in difference.proxied.events
        and difference.proxied.headings[0].partition(" ")[2] in states
    )


def the_page_that_installs_a_service_worker(difference: Difference) -> bool:
    hides_prefetch = not {"install new-request", "install preload"}.isdisjoint(difference.steps)
    is_reusable = difference.proxied.url.endswith(REUSABLE_PAGE)
    return hides_prefetch and is_reusable and difference.is_only_in_state


def the_http_cache(difference: Difference) -> bool:
    state = describe_state(difference.proxied.cookies)
    direct, proxied = difference.direct.headings, difference.proxied.headings
    current = tuple(f"{heading.partition(' ')[0]} {state}" for heading in direct)
    return difference.member == "headings" and proxied == current


def reduced_requests(difference: Difference) -> bool:
    return difference.member == "requests" and (
        _without_reduced(difference.proxied.requests) == list(difference.direct.requests)
    )


def _without_reduced(requests: Sequence[Received]) -> list[Received]:
    """Return the requests, except each reduced one that its complete request follows."""
    return [
        each
        for each, following in zip(requests, (*requests[1:], None), strict=False)
        if following is None or each == following or each != _reduce(following)
    ]


def _reduce(sent: Received) -> Received | None:
    """Return what remains of a guest's GET in a reduced request, or None for any other request."""
    if sent.method != "GET" or any(each.startswith(("session=", "cart=")) for each in sent.cookies):
        return None
    return sent._replace(cookies=sent.cookies - {IGNORED_COOKIE}, fetch_site=None, referer=None)


PERMITTED = (
    repeated_navigations,
    forms_without_a_pass,
    frames_in_other_sites,
    offline_pages,
    browsers_without_javascript,
    cookies_set_by_scripts,
    the_page_that_installs_a_service_worker,
    the_http_cache,
    reduced_requests,
)

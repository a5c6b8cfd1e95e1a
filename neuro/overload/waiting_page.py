"""Responses for shed requests: a self-reloading waiting page, a challenge, or plain text.

All are 503 and never stored, so that search engines and monitors do not mistake them for the site.
The page works without scripts or cookies, which only improve the client's priority. It has no
external resources. zig/src/rules/access/navigation_retry.zig adds the `Refresh` header.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.sites.access import ChallengeRule
from neuro.config.sites.site_value_types import Rate
from neuro.overload.client_history import DAY_S, JS_CHECK_COOKIE, QUEUE_COOKIE, RETRY_AFTER_S
from neuro.sites.challenge_page import CONTENT_SECURITY_POLICY, render_page
from neuro.sites.compiler import encode_challenge_policy
from neuro.sites.navigation_retry import RETRY_SCRIPT, Mode, make_security_policy, render_head

if TYPE_CHECKING:
    from neuro.engine.http.headers import Header
    from neuro.overload.admission import Admission

REASON_WAITING_PAGE: Final = "overload-waiting-page"
REASON_SHED: Final = "overload-shed"
REASON_CHALLENGE: Final = "overload-challenge"
CHALLENGE_POLICY: Final = encode_challenge_policy(ChallengeRule(rate=Rate(20, 60_000)), burst=20)
"""A pass admits as many uncached pages as a user can read. Beyond that, it gets a new puzzle."""

# The script mirrors `compute_js_check` in client_history.py. It retries just before `Refresh` does.
_SCRIPT: Final = (
    f"var m=/(?:^|; ){QUEUE_COOKIE.decode()}=([^;]+)/.exec(document.cookie),h=7,i=0;"
    "if(m){for(;i<m[1].length;i++)h=h*31+m[1].charCodeAt(i)>>>0;"
    f'document.cookie="{JS_CHECK_COOKIE.decode()}="+h+";path=/;max-age={DAY_S};samesite=lax"}}'
    f"{RETRY_SCRIPT}setTimeout(function(){{stop();retry()}},{1_000 * RETRY_AFTER_S - 100})"
)
_CONTENT: Final = (
    "<p>This site is very busy. This page will reload in a few seconds, and your request will "
    "then have priority.</p></main>\n"
    f"<script>{_SCRIPT}</script></html>\n"
)


class Page(NamedTuple):
    """A page that repeats a GET request, with its HTML for the two modes that do so."""

    reload_html: bytes
    sandbox_html: bytes
    security_policy: bytes
    delay_s: int = RETRY_AFTER_S


WAITING_PAGE: Final = Page(
    (render_head(Mode.RELOAD, "Please wait") + _CONTENT).encode(),
    (render_head(Mode.SANDBOX, "Please wait") + _CONTENT).encode(),
    make_security_policy(_SCRIPT).encode(),
)
_CHALLENGE_PAGE: Final = Page(
    render_page(Mode.RELOAD, RETRY_AFTER_S, queues=True).encode(),
    render_page(Mode.SANDBOX, RETRY_AFTER_S, queues=True).encode(),
    CONTENT_SECURITY_POLICY.encode(),
)


class ShedResponse(NamedTuple):
    """The parts from which the engine builds a 503. A site's custom 503 page replaces the body."""

    reason: str
    headers: list[Header]
    page: list[Page]  # At most one. Without it, the body is plain text.


def make_shed_response(admission: Admission) -> ShedResponse:
    """Return the waiting page and a queue cookie for a browser navigation, or else plain text."""
    priority = admission.priority
    assert priority is not None
    headers = [(b"Retry-After", b"%d" % RETRY_AFTER_S)]
    if not priority.is_page:
        return ShedResponse(REASON_SHED, headers, [])
    if not priority.queue_cookie:
        cookie = (QUEUE_COOKIE, admission.site.clients.cookies.make(), DAY_S)
        headers.append((b"Set-Cookie", b"%b=%b; Path=/; Max-Age=%d; SameSite=Lax" % cookie))
    return ShedResponse(REASON_WAITING_PAGE, headers, [WAITING_PAGE])


def make_challenge_response() -> ShedResponse:
    """Return the challenge page, to which the engine adds the puzzle.

    It has no queue cookie, which a crawler could present from its next address.
    """
    headers = [(b"Retry-After", b"%d" % RETRY_AFTER_S)]
    return ShedResponse(REASON_CHALLENGE, headers, [_CHALLENGE_PAGE])


def record_shed(admission: Admission) -> None:
    """Count a request that gets a 503, and remember its client, whose retry then has priority."""
    priority, controller, clients = admission.priority, admission.controller, admission.site.clients
    assert priority is not None
    assert controller is not None
    if priority.is_from_client:
        clients.record_shed(admission.info.client_address, admission.info.key)
        clients.shed_by_site[admission.site.title] += 1
        controller.counts.waiting_page += priority.is_page
        controller.counts.shed += not priority.is_page
        controller.counts.returning_delayed += priority.is_returning

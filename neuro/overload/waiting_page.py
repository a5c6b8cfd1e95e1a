"""Responses for shed requests: a self-reloading waiting page, or a plain text message.

Both are 503 and never stored, so that search engines and monitors do not mistake them for the site.
The page works without scripts or cookies, which only improve the client's priority. It has no
external resources, and includes a link for clients that ignore `Refresh`.
"""

from __future__ import annotations

import base64
import hashlib
from typing import TYPE_CHECKING, Final, cast

from neuro.cache import Outcome
from neuro.http.caching.cache_status import CacheStatus
from neuro.http.proxying import proxy_status as proxy
from neuro.overload.client_history import DAY_S, LATER_S, PROOF, TICKET
from neuro.proxy.synthetic_responses import answer_text, text_fields

if TYPE_CHECKING:
    from neuro.errors import TurnedAway
    from neuro.overload.admission import Claim
    from neuro.proxy.session import ClientExchange

WAITED: Final = "overload-queued"
COME_BACK: Final = "overload-waiting-page"
BUSY: Final = "overload-shed"

_STATUS: Final = 503
_TEXT: Final = "This site is temporarily overloaded. Please try again in a few seconds."
# The script mirrors `compute_js_check` in client_history.py. It also preserves the URL fragment,
# which `Refresh` would lose.
_SCRIPT: Final = (
    b"var m=/(?:^|; )%b=([^;]+)/.exec(document.cookie),h=7,i=0;"
    b"if(m){for(;i<m[1].length;i++)h=h*31+m[1].charCodeAt(i)>>>0;"
    b'document.cookie="%b="+h+";path=/;max-age=%d;samesite=lax"}' % (TICKET, PROOF, DAY_S)
) + b"if(location.hash)setTimeout(function(){location.reload()},%d)" % (1_000 * LATER_S - 100)
PAGE: Final = (
    b'<!doctype html><html lang="en"><meta charset="utf-8">'
    b'<meta name="viewport" content="width=device-width"><link rel="icon" href="data:,">'
    b'<meta name="color-scheme" content="light dark"><title>Please wait</title>\n'
    b'<main style="font:1.1em/1.5 system-ui,sans-serif;max-width:32em;margin:15vh auto;'
    b'padding:1em"><h1>Please wait</h1>\n'
    b"<p>This site is receiving more traffic than it can handle. This page will reload "
    b"automatically in a few seconds, and your request will then have priority.</p>\n"
    b'<p><a href="">Try again now</a></p></main>\n'
    b"<script>" + _SCRIPT + b"</script></html>\n"
)
_POLICY: Final = (
    b"default-src 'none'; img-src data:; style-src 'unsafe-inline'; script-src 'sha256-%b'"
    % base64.b64encode(hashlib.sha256(_SCRIPT).digest())
)


def answer_turned_away(exchange: ClientExchange, error: TurnedAway, *, now_s: int) -> None:
    """Send the 503 response for a shed request, and count it.

    Browser navigations get the waiting page and a queue cookie; other requests get plain text. A
    site's custom 503 page replaces either body.
    """
    claim, facts = cast("Claim", error.claim), exchange.request
    rating, line, visitors = claim.rating, claim.line, claim.site.visitors
    assert rating is not None
    assert line is not None
    exchange.reason = COME_BACK if rating.is_page else BUSY
    status = CacheStatus(detail=exchange.reason.encode("ascii"))
    # A peer that receives this Proxy-Status fetches from the origin itself.
    why = proxy.proxy_status(proxy.CONNECTION_LIMIT_REACHED)
    lines = [(proxy.PROXY_STATUS, why), (b"Retry-After", b"%d" % LATER_S)]
    if rating.is_of_client:
        visitors.note_told(facts.client_address, facts.key)
        visitors.shed_by_site[claim.site.title] += 1
        line.counts.waiting_page += rating.is_page
        line.counts.shed += not rating.is_page
        line.counts.returning_delayed += rating.is_regular
    if rating.is_page:
        lines.append((b"Refresh", b"%d; url=%b" % (LATER_S, _refer_to_itself(facts.target))))
    if rating.is_page and not rating.ticket:
        cookie = b"%b=%b; Path=/; Max-Age=%d" % (TICKET, visitors.tickets.make(), DAY_S)
        lines.append((b"Set-Cookie", cookie + b"; SameSite=Lax"))
    if not rating.is_page or any(page.is_for(_STATUS) for page in exchange.pages):
        answer_text(exchange, _STATUS, _TEXT, now_s=now_s, cache_status=status, lines=lines)
        return
    fields = text_fields(now_s, status, [*lines, (b"Content-Security-Policy", _POLICY)])
    fields = fields.replace(b"Content-Type", b"text/html; charset=utf-8")
    exchange.answer_bytes(_STATUS, fields, PAGE, outcome=Outcome.ERROR)


def _refer_to_itself(target: bytes) -> bytes:
    """Return a relative URL for reloading the request target.

    Without a URL, browsers only scroll if the location has a fragment. A relative URL works behind
    any proxy and cannot point to another host.
    """
    path, mark, query = target.partition(b"?")
    return b"./" + path.rpartition(b"/")[2] + mark + query

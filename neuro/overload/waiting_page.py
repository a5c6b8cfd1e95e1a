"""What a client is told for whom there was no place: a page that comes back, or a line of text.

Owns the words, the ticket's cookie, and what is counted as told. Always 503 and never stored, so
that no search engine or monitor takes it for the site.

The page needs neither script nor cookie; both only better the standing. It has no outside parts,
says in words that it will go on, and has a link for who cannot wait or does not follow `Refresh`.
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
# The twin of `prove` in client_history.py. Then it keeps a fragment, which `Refresh` loses.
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
    """Tells a client so; a site's own page for 503 stands in for the words."""
    claim, facts = cast("Claim", error.claim), exchange.request
    rating, line, visitors = claim.rating, claim.line, claim.site.visitors
    assert rating is not None
    assert line is not None
    exchange.reason = COME_BACK if rating.is_page else BUSY
    status = CacheStatus(detail=exchange.reason.encode("ascii"))
    # Another node takes this word as a reason to ask the origin itself.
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
    """Without a URL, browsers only scroll where theirs has a fragment. A relative one is right
    behind any proxy, and no target makes it another host's."""
    path, mark, query = target.partition(b"?")
    return b"./" + path.rpartition(b"/")[2] + mark + query

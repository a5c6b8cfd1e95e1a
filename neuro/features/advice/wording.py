"""The sentences that the caching advice and the site test share."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from neuro.config.sites.recipe_detection import DRUPAL_SETTING, MEDIAWIKI_SETTING

if TYPE_CHECKING:
    from collections.abc import Iterable

_NAMES_SHOWN: Final = 5

_CAUSES: Final = {
    "private": "the origin marks them `private` or `no-store`",
    "unstable": "their content changes with every request, as with a CSRF token or a timestamp",
    "personal-form": "a form field differs at each request",
    "set-cookie": "the origin sets a cookie on them: {names}",
    "cookie": "their requests have cookies that count as a login: {names}",
    "no-ttl": "the origin gives them no TTL, or a TTL of 0",
    "vary": "the origin's `Vary` header keeps clients from sharing them: {names}",
    "csp-nonce": "their Content Security Policy has a nonce, which visitors must not share",
    "bypass": "a bypass rule of the site or of its recipe matches them",
    "other": "of these reasons: {names}",
}
SET_TTL: Final = (
    "Set the site's `recipe` to that of your application or to `website`, or make the origin "
    "send `Cache-Control: max-age` with responses that are the same for all clients."
)
ACTIONS: Final = {
    "private": (
        "They cannot be shared. Only the application can change that, for anonymous users. If it "
        f"is Drupal, {DRUPAL_SETTING}. If it is MediaWiki, {MEDIAWIKI_SETTING}."
    ),
    "unstable": "They cannot be shared, unless the application loads the changing part separately.",
    "personal-form": "If visitors may share the field, add its name to `key.ignored_fields`.",
    "set-cookie": "Make the application set cookies only when needed, such as at the login.",
    "no-ttl": (
        "If they are the same for all anonymous clients, make the origin send a positive "
        '`Cache-Control: max-age`, or add a TTL rule with `mode = "override"` before any others. '
        "Unlike the default mode, it also replaces `max-age=0` and `no-cache`."
    ),
    "vary": "Make the origin list fewer headers, or use the application's recipe.",
    "csp-nonce": "Make the application allow its scripts by hashes instead.",
    "bypass": "If that is not intended, narrow the conditions of the rule.",
    "other": "`neurocache ctl explain URL` has the details.",
}
"""What to do about a cause if no rule is offered."""
UNSTABLE_WITH_COOKIE: Final = (
    "They cannot be shared while the origin also sets a cookie on them, as it usually does for a "
    "form. Otherwise, make the application set cookies only when needed."
)
TTL_RISK: Final = (
    "Requests with a session cookie bypass the cache. Confirm only if anonymous visitors get the "
    "same pages, whatever their country and device."
)
BYPASS_IF_PERSONAL: Final = "If that content is personal, add a bypass rule first."


def describe_cause(cause: str, names: Iterable[str]) -> str:
    """Return the clause that follows "because". `names` are those of cookies or headers."""
    return _CAUSES[cause].format(names=format_names(names))


def describe_veto(veto: str) -> str:
    """Return the sentence that says why a finding has no rule."""
    return f"No rule is offered, because {veto}."


def format_names(names: Iterable[str]) -> str:
    """List the most frequent names or paths."""
    return ", ".join(f"`{name}`" for name, _ in Counter(names).most_common(_NAMES_SHOWN))

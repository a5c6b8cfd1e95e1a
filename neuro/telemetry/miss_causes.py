"""The headers and cookies that keep a response out of the cache, and the setting that helps.

A cause is `KIND:NAME`, such as `header:x-app-version`, and never contains a value. Clients choose
the names, so their number, length and characters are limited. The engine names the causes in the
request (zig/src/rules/origin/miss_causes.zig).
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

CAUSES_MAX: Final = 8
CAUSE_CHARS_MAX: Final = 96
"""Enough for WordPress, whose cookie names end in a hash, and less than the engine truncates to."""

_UNSAFE: Final = re.compile(r"[^\w.-]", re.ASCII)
_CREDENTIAL: Final = re.compile(
    r"auth|sess|sid|token|key|secret|pass|jwt|log(ged)?.?in|user|remember|identity|signature",
    re.IGNORECASE,
)
"""Names that are never suggested for ignoring, because that could share a user's response."""
_DIRECTIVE_HEADERS: Final = ("cache-control", "cdn-cache-control", "surrogate-control")
_RESPONSE_REASONS: Final = frozenset(
    ("set-cookie", "private", "no-store", "vary-star", "vary-names", "vary-values", "vary-miss")
)


class Suggestion(NamedTuple):
    """A suggested configuration change.

    `text` tells the operator when the change is appropriate, and `lines` are the TOML lines to add
    to the site's `[[site]]` table.
    """

    text: str
    lines: list[str]


def list_causes(reason: str, request_causes: bytes, response_head: bytes = b"") -> tuple[str, ...]:
    """Return the causes behind a reason code. `?` stands for whatever is omitted from a name.

    Args:
        request_causes: The lines that the engine has written.
        response_head: The header lines of the origin's response.
    """
    found = request_causes.decode("latin-1").split("\n")[:-1]
    if reason in _RESPONSE_REASONS:
        found += _find_in_response(reason, response_head.decode("latin-1"))
    return tuple(map(_escape, list(dict.fromkeys(found))[:CAUSES_MAX])) if found else ()


def _find_in_response(reason: str, head: str) -> Iterator[str]:
    for line in head.split("\r\n"):
        name, _, value = line.partition(":")
        name = name.lower()
        if name == reason == "set-cookie":
            cookie, _, content = value.partition(";")[0].strip().partition("=")
            yield f"set-cookie:{cookie if content.strip('=') else ''}"
        elif name == "vary" and reason.startswith("vary-"):
            members = value.lower().replace(",", " ").split()
            yield from (f"vary:{member}" for member in members if member != "accept-encoding")
        elif name in _DIRECTIVE_HEADERS and reason in value.lower():
            yield f"response-header:{name}"


def _escape(cause: str) -> str:
    if cause == "vary:*":
        return cause
    kind, _, name = cause[:CAUSE_CHARS_MAX].partition(":")
    name = _UNSAFE.sub("?", name.lower() if kind == "header" else name)
    return f"{kind}:{name}" + "?" * (not name or len(cause) > CAUSE_CHARS_MAX)


def suggest_for_causes(path: str, reason: str, causes: Sequence[str]) -> Suggestion | None:
    """Suggest the setting that removes `causes` for the path pattern `path`.

    Returns None if the origin or a rule excludes the response on purpose.
    """
    path_line = f"path = {json.dumps([path])}"
    headers, cookies = _select(causes, "header"), _select(causes, "session-cookie")
    if reason == "unkeyed-header":
        return _suggest_for_unkeyed([name for name in headers if "?" not in name])
    if reason == "set-cookie":
        lines = ["[[site.response_headers]]", path_line, 'remove = ["Set-Cookie"]']
        return Suggestion("If no client needs the cookie that the response sets", lines)
    if "vary:*" in causes:
        lines = ["[[site.response_headers]]", path_line, 'set = { Vary = "Accept-Encoding" }']
        return Suggestion("If the response is the same for all clients", lines)
    if cookies and not headers and not any("?" in n or _CREDENTIAL.search(n) for n in cookies):
        lines = ["[site.key]", f"ignored_cookies = {json.dumps(cookies)}"]
        return Suggestion("If these cookies never identify a user or affect a response", lines)
    if reason in ("cookie-without-freshness", "authorization", "bypass"):
        # Unlike ignoring a credential, removing it cannot share a response that needs a login.
        removed = [name.title() for name in headers] + ["Cookie"] * bool(cookies or not headers)
        lines = ["[[site.request_headers]]", path_line, 'methods = ["GET"]']
        lines.append(f"remove = {json.dumps(removed)}")
        return Suggestion("If the response is public and the same for all users", lines)
    if "vary:cookie" in causes:
        return Suggestion(
            "With `Vary: Cookie`, clients with different cookies do not share the response. If it "
            "depends on no cookie other than NAME for anonymous users",
            ["[site.key]", 'cookies = ["NAME"]', "[[site.bypass]]", "signed_in = true"],
        )
    return None


def _suggest_for_unkeyed(names: list[str]) -> Suggestion | None:
    if any(map(_CREDENTIAL.search, names)):
        lines = ["[site.key]", f"headers = {json.dumps(names)}"]
        return Suggestion("If requests with the same values may share a response", lines)
    lines = ["[site.key]", f"ignored_headers = {json.dumps(names)}"]
    text = "If these request headers do not affect the response"
    return Suggestion(text, lines) if names else None


def _select(causes: Iterable[str], kind: str) -> list[str]:
    return [cause.partition(":")[2] for cause in causes if cause.startswith(f"{kind}:")]

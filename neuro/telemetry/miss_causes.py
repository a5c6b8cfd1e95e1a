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

    from neuro.config.sites.schema import KeyConfig

CAUSES_MAX: Final = 8
CAUSE_CHARS_MAX: Final = 96
"""Enough for WordPress, whose cookie names end in a hash, and less than the engine truncates to."""

_UNSAFE: Final = re.compile(r"[^\w.-]", re.ASCII)
_CREDENTIAL: Final = re.compile(
    r"auth|sess|sid|token|key|secret|pass|jwt|log(ged)?.?in|user|remember|identity|signature"
    r"|[cx]srf|nonce|aspnet|gitea|cart|basket|messages|flash|^_t$|^__(host|secure)-",
    re.IGNORECASE,
)
"""Names that suggest a user's state. Ignoring or stripping them could share a user's response."""
_CLIENT_SIDE_COOKIE: Final = re.compile(
    r"theme|dark.?mode|consent|banner|analytics|tracking|(^|_)(ab|utm)(_|$)", re.IGNORECASE
)
"""The only cookies that are suggested for ignoring, because a login cookie can have any name."""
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


def suggest_for_causes(
    path: str, reason: str, causes: Sequence[str], key: KeyConfig | None = None
) -> Suggestion | None:
    """Suggest the setting that removes `causes` for the path pattern `path`.

    A suggested list starts with its values in `key`. Returns None if the origin or a rule excludes
    the response on purpose, or if no setting is likely to be safe.
    """
    path_line = f"path = {json.dumps([path])}"
    headers, cookies = _select(causes, "header"), _select(causes, "session-cookie")
    if reason == "unkeyed-header":
        return _suggest_for_unkeyed([name for name in headers if "?" not in name], key)
    if reason == "set-cookie":
        # A full list of causes may omit a cookie.
        if len(causes) == CAUSES_MAX or any(map(_may_be_credential, _select(causes, reason))):
            return None
        lines = ["[[site.response_headers]]", path_line, 'remove = ["Set-Cookie"]']
        return Suggestion(
            "If the response is the same for all users and none needs its cookie", lines
        )
    if "vary:*" in causes:
        lines = ["[[site.response_headers]]", path_line, 'set = { Vary = "Accept-Encoding" }']
        return Suggestion("If the response is the same for all clients", lines)
    if cookies and not headers and all(map(_is_client_side, cookies)):
        lines = _extend_key(key, "ignored_cookies", cookies)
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
            [*_extend_key(key, "cookies", ["NAME"]), "[[site.bypass]]", "signed_in = true"],
        )
    return None


def _may_be_credential(name: str) -> bool:
    return "?" in name or _CREDENTIAL.search(name) is not None


def _is_client_side(cookie: str) -> bool:
    return _CLIENT_SIDE_COOKIE.search(cookie) is not None and not _may_be_credential(cookie)


def _extend_key(key: KeyConfig | None, setting: str, names: list[str]) -> list[str]:
    current = () if key is None else getattr(key, setting)
    return ["[site.key]", f"{setting} = {json.dumps(list(dict.fromkeys([*current, *names])))}"]


def _suggest_for_unkeyed(names: list[str], key: KeyConfig | None) -> Suggestion | None:
    if any(map(_CREDENTIAL.search, names)):
        lines = _extend_key(key, "headers", names)
        return Suggestion("If requests with the same values may share a response", lines)
    lines = _extend_key(key, "ignored_headers", names)
    keyed = _extend_key(key, "headers", names)[1]
    text = f"The safe setting is `{keyed}` in `[site.key]`. If no response depends on these headers"
    return Suggestion(text, lines) if names else None


def _select(causes: Iterable[str], kind: str) -> list[str]:
    return [cause.partition(":")[2] for cause in causes if cause.startswith(f"{kind}:")]

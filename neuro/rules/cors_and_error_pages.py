"""What a site adds to every answer, and what it says in the place of our own short texts.

Owns CORS fields, X-Cache and error pages. Never: whether a request is answered at all.
"""

from __future__ import annotations

import mimetypes
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.http.caching.vary import add_vary
from neuro.http.headers import is_token
from neuro.http.methods_and_statuses import GATEWAY_STATUSES
from neuro.http.proxying.cookie_header_wildcards import is_listed

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.config.sites.rules import CorsConfig, ErrorPage
    from neuro.config.sites.site_value_types import StatusRange
    from neuro.http.headers import Header, Headers


@dataclass(frozen=True, slots=True)
class Page:
    """An error page at hand."""

    statuses: tuple[StatusRange, ...]
    media_type: bytes
    body: bytes
    replaces_origin: bool | None

    def is_for(self, status: int) -> bool:
        """Whether it stands for this status."""
        return any(item.low <= status <= item.high for item in self.statuses)

    def replaces(self, status: int) -> bool:
        """Whether it stands for an origin's own page of this status."""
        if self.replaces_origin is None:
            return status in GATEWAY_STATUSES and self.is_for(status)
        return self.replaces_origin and self.is_for(status)


def read_pages(configs: Iterable[ErrorPage]) -> tuple[Page, ...]:
    """The pages of a site, read now.

    Raises:
        OSError: a file that was there when the configuration was checked is gone.
    """
    pages = []
    for config in configs:
        media_type = mimetypes.guess_type(config.file.name)[0] or "text/html"
        if media_type.startswith("text/"):
            media_type += "; charset=utf-8"
        body = config.file.read_bytes()
        pages.append(Page(config.status, media_type.encode(), body, config.replace_origin))
    return tuple(pages)


class Cors:
    """Cross-origin fields. Source: the Fetch standard, section 3.2 (CORS protocol)."""

    NAMES: Final = (
        b"access-control-allow-origin",
        b"access-control-allow-credentials",
        b"access-control-expose-headers",
    )

    def __init__(self, config: CorsConfig) -> None:
        self._origins = frozenset(origin.encode("ascii") for origin in config.origins)
        self._methods = [name.encode("ascii") for name in config.methods]
        self._headers = [name.encode("ascii") for name in config.headers]
        self._has_credentials = config.credentials
        self._max_age = b"%d" % (config.max_age_ms // 1_000)
        self._extra: list[Header] = []
        if config.credentials:
            self._extra.append((b"Access-Control-Allow-Credentials", b"true"))
        if config.expose:
            names = ", ".join(config.expose).encode("ascii")
            self._extra.append((b"Access-Control-Expose-Headers", names))
        self.is_needed = bool(self._origins)
        self.is_open = b"*" in self._origins
        """Every origin gets the same fields, so they can be stored with the response."""

    def lines(self, origin: bytes | None) -> list[Header]:
        """The fields of an answer to a page of that origin; none for origins that may not read."""
        if self.is_open:
            return [(b"Access-Control-Allow-Origin", b"*"), *self._extra]
        if origin is None or origin not in self._origins:
            return []
        return [(b"Access-Control-Allow-Origin", origin), *self._extra]

    def stored_fields(self, fields: Headers) -> Headers:
        """The fields of a response with ours where they are the same for everybody."""
        if not self.is_needed:
            return fields
        fields = fields.without(*Cors.NAMES)
        return fields.extend(self.lines(None)) if self.is_open else add_vary(fields, b"Origin")

    def preflight(self, fields: Headers) -> list[Header] | None:
        """The fields of the answer to a preflight, or None where the request is none."""
        origin = fields.get_single(b"origin")
        if not self.is_needed or origin is None:
            return None
        if b"access-control-request-method" not in fields:
            return None
        allowed = self.lines(origin)
        if allowed:
            allowed = [line for line in allowed if b"Expose" not in line[0]]
            methods = self._expand(self._methods, fields, b"access-control-request-method")
            allowed.append((b"Access-Control-Allow-Methods", methods))
            if headers := self._expand(self._headers, fields, b"access-control-request-headers"):
                allowed.append((b"Access-Control-Allow-Headers", headers))
            allowed.append((b"Access-Control-Max-Age", self._max_age))
        vary = b"Origin, Access-Control-Request-Method, Access-Control-Request-Headers"
        return [*allowed, (b"Vary", vary)]

    def _expand(self, allowed: list[bytes], request: Headers, header: bytes) -> bytes:
        """Join the allowed names, replacing patterns with the names in `header` that they match.

        Browsers expand only a lone `*`, and only in requests without credentials.
        """
        names = [n for n in allowed if b"*" not in n or (n == b"*" and not self._has_credentials)]
        if patterns := [name.lower() for name in allowed if name not in names]:
            requested = filter(is_token, request.list_members(header))
            names += [name for name in requested if is_listed(name.lower(), patterns)]
        return b", ".join(names)

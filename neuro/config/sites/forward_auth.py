"""Schema of `[[site.forward_auth]]` (forward authentication)."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from neuro.config.option_declaration import FileUse, option
from neuro.config.sites.conditions import KeyProblem, RequestRule
from neuro.config.sites.origins import RetryConfig, RouteRule
from neuro.config.sites.rules import RESERVED_HEADERS, STORAGE_HEADERS
from neuro.config.sites.site_value_types import OriginEntry, array
from neuro.config.sites.wildcard_values import EXACT_HEADER, find_variable_error
from neuro.config.value_types import BOOLEAN, ORIGIN_URL, PATH, ValueType
from neuro.errors import UnitError

_URL: Final = re.compile(r'(https?://[^/?#@]+)(/[!"$-~]{0,2047})?')
_NOT_COPIED: Final = frozenset(
    (
        *RESERVED_HEADERS,
        *STORAGE_HEADERS,
        *("accept", "cookie", "range", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"),
    )
)


class AuthUrl(NamedTuple):
    """The URL of an authentication server, split into its origin and its request target."""

    origin: str
    target: str


def _parse_url(text: str) -> AuthUrl:
    if (match := _URL.fullmatch(text)) is None:
        expected = "`http://HOST[:PORT]/PATH` or `https://HOST[:PORT]/PATH`"
        raise UnitError(f"invalid URL `{text}`: expected {expected}", text=text)
    if (error := find_variable_error(text)) is not None:
        raise UnitError(error, text=text)
    return AuthUrl(ORIGIN_URL.parse(match[1]), match[2] or "/")


@dataclass(frozen=True, slots=True, kw_only=True)
class ForwardAuthRule(RequestRule):
    """Forward authentication: a server such as Authelia or oauth2-proxy allows each request.

    The first matching rule applies, before the cache lookup. A 2xx response allows the request, and
    a redirect or a 4xx is sent to the client. If the server fails, the client gets a 502. The
    site's own redirects and fixed responses are sent without authentication.
    """

    url: AuthUrl = option(
        ValueType("URL", "a URL like `http://127.0.0.1:4180/`", "URL", _parse_url, "".join),
        "URL that receives a `GET` with the client's headers, `X-Forwarded-Method` and "
        "`X-Forwarded-Uri`",
        default=AuthUrl("", ""),
        is_required=True,
        is_public=False,
    )
    copy_headers: tuple[str, ...] = option(
        array(EXACT_HEADER, plural="header names"),
        "Headers of the server's response that are sent to the origin, such as `Remote-User`. A "
        "client's own copies are removed from every request to the site",
        default=(),
        is_public=True,
    )
    cache: bool = option(
        BOOLEAN,
        "Cache responses, and share them among all authorized users. If `false`, requests bypass "
        "the cache",
        default=False,
        is_public=True,
    )
    tls_ca_file: Path | None = option(
        PATH,
        "CA certificates for verifying an HTTPS server, or the server's own certificate. If unset, "
        "the system trust store is used",
        file=FileUse("reload", is_secret=False),
        is_public=True,
    )

    @property
    def server(self) -> RouteRule:
        """The server as a set of origins. It inherits the site's timeouts."""
        return RouteRule(
            origins=(OriginEntry(self.url.origin),),
            pass_host=False,
            tls_ca_file=self.tls_ca_file,
            retry=RetryConfig(attempts_max=0, statuses=()),
        )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) for headers that cannot be copied."""
        for name in self.copy_headers:
            if name.lower().replace("_", "-") in _NOT_COPIED:
                yield "copy_headers", f"`{name}` is not an identity header; remove it"
        if self.cache and self.copy_headers:
            yield (
                "cache",
                (
                    "cannot be combined with `copy_headers`, because a response for one user "
                    "would be shared; use a separate rule for paths that are equal for all users"
                ),
            )

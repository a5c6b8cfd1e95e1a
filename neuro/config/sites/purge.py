"""Schema of `[site.purge]`: the header names with which an application tags and purges pages."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from neuro.config.option_declaration import option
from neuro.config.sites.conditions import KeyProblem
from neuro.config.sites.rules import RESERVED_HEADERS
from neuro.config.sites.wildcard_values import EXACT_HEADER


@dataclass(frozen=True, slots=True, kw_only=True)
class PurgeConfig:
    """Purging by tag for applications that were written for Varnish, such as Magento and Drupal.

    The purge request needs a token or an address in `admin.purge_from`.
    """

    tag_header: str | None = option(
        EXACT_HEADER,
        "Response header with tags, separated by spaces or commas, in addition to `Surrogate-Key` "
        "and `Cache-Tag`. It is not sent to clients",
        is_public=True,
    )
    request_header: str | None = option(
        EXACT_HEADER,
        "Header of a `PURGE` or `BAN` request that lists the tags to purge. The value `.*` purges "
        "every response that had `tag_header`",
        default_text="the value of `tag_header`",
        is_public=True,
    )

    @property
    def request_header_name(self) -> bytes:
        """The effective `request_header` in lowercase; empty if the table is not used."""
        return (self.request_header or self.tag_header or "").lower().encode("ascii")

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if `tag_header` is missing, or a name belongs to the proxy."""
        if self.request_header is not None and self.tag_header is None:
            yield (
                "request_header",
                (
                    "`tag_header` is not set, so a purge would match nothing; set it to the "
                    "response header that has the tags"
                ),
            )
        for key in ("tag_header", "request_header"):
            if (name := getattr(self, key) or "").lower() in RESERVED_HEADERS:
                yield key, f"`{name}` is managed by the proxy and cannot contain tags"

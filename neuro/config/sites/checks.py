"""Schema of `[site.checks]`: background checks that keep a site's pages cached and current."""

from __future__ import annotations

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

from neuro.config.option_declaration import option
from neuro.config.value_types import INTEGER, ValueType
from neuro.errors import UnitError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from neuro.config.sites.conditions import KeyProblem

_SITEMAP_URL: Final = re.compile(
    r"(?:https?://(?P<host>[a-z0-9._-]+|\[[0-9a-f:.]+\])(?::[0-9]{1,5})?|(?!//))/[!\"$-~]{0,2000}"
)
"""A path or an absolute URL, in visible ASCII and without a fragment."""


def _parse_sitemap(text: str) -> str:
    if text and not _SITEMAP_URL.fullmatch(text):
        raise UnitError(f"expected {_SITEMAP.expected}", text=text)
    return text


_SITEMAP: Final[ValueType] = ValueType(
    "URL",
    "a path like `/sitemap.xml`, or a URL like `https://example.org/sitemap.xml`",
    "URL",
    _parse_sitemap,
    str,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ChecksConfig:
    """Background checks, which fetch the sitemap's pages and watch the origin for changes.

    The content recipes enable them.
    """

    origin_percent: int = option(
        INTEGER,
        "Origin time for background checks, as a percentage of one origin worker. In a cluster, "
        "each region has this budget. 0 disables the checks. The content recipes set 5",
        default=0,
        minimum=0,
        maximum=100,
        is_public=True,
    )
    requests_per_s_max: int = option(
        INTEGER,
        "Maximum number of background requests per second to an origin, evenly spaced. It covers "
        "checks and warming, and on a site with checks also prefetches. Sites with the same origin "
        "take turns. In a cluster, each region has this limit",
        reason="below common rate limits, such as 10 per second",
        default=8,
        minimum=1,
        maximum=100_000,
        is_public=True,
    )
    sitemap: str = option(
        _SITEMAP,
        "The site's sitemap, as a path or as a URL on one of the site's hosts. If empty, the node "
        "looks in `robots.txt` and at the usual paths",
        default="",
        is_public=False,
    )

    def find_host_errors(self, hosts: Iterable[str]) -> Iterator[KeyProblem]:
        """Yield (key, message) if the sitemap is on none of the site's `hosts`."""
        url = _SITEMAP_URL.fullmatch(self.sitemap)
        host = url["host"] if url else None
        if host and not any(host == each or fnmatchcase(host, each) for each in hosts):
            yield "checks.sitemap", f"`{host}` is not in the site's `hosts`; add it, or use a path"

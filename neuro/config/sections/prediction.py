"""The options of prediction: what is learned, what may be fetched ahead, and what that may cost.

Owns that part of the schema; `schema` puts it beside the others. Never reads anything.
"""

from __future__ import annotations

from dataclasses import dataclass

from neuro.config.kinds import BOOLEAN, INTEGER, URL_PATTERNS
from neuro.config.option import option


@dataclass(frozen=True, slots=True, kw_only=True)
class PredictionConfig:
    """Objects that will be asked for are renewed and fetched ahead, within two budgets."""

    enabled: bool = option(
        BOOLEAN,
        "Renew popular objects before they expire, so that no visitor waits for them; a site can "
        "say `prediction = false`",
        reason="an origin that confirms with 304 hardly notices, and the budgets hold for all",
        default=True,
        flag="--prediction",
    )
    next_pages: bool = option(
        BOOLEAN,
        "Learn where visitors go next, and fetch that too when it is not stored. "
        "`patterns.cookies` and `patterns.exclude` hold here as well",
        reason="learned in memory, from requests that name no person; up to 90 MB on a large site",
        default=True,
    )
    time_scale: int = option(
        INTEGER,
        "How many times faster than life visitors are, for a log that is replayed; `neurocache "
        "test replay` sets it",
        reason="what belongs to one page is known by the seconds between requests",
        default=1,
        minimum=1,
        maximum=1_000,
    )


# -- The options of access patterns: whether nodes learn where clients go next, and from whom.


@dataclass(frozen=True, slots=True, kw_only=True)
class PatternsConfig:
    """What is kept of the order in which clients ask for public URLs, to predict the next one."""

    enabled: bool = option(
        BOOLEAN,
        "Keep which public URLs were asked for one after the other, in the replicated store",
        reason="no address, nothing with a login, no URL that few clients know; "
        "see docs/guides/cluster/manual-cluster-setup.md",
        default=True,
        flag="--patterns",
    )
    cookies: bool = option(
        BOOLEAN,
        "Also count requests with a cookie that may mean a login, whose answers came from the "
        "cache like everybody's",
        reason="cookies of analytics, and those of `site.key.ignored_cookies`, never matter",
        default=False,
    )
    exclude: tuple[str, ...] | None = option(
        URL_PATTERNS,
        "URLs that are never told, as `HOST/PATH?QUERY` with `*` and `?` for anything",
        default_text="none: the rules above do",
    )

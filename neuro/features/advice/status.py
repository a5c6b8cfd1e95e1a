"""Schemas for the caching advice and the site test."""

from __future__ import annotations

from typing import Annotated, Any, Literal, TypedDict

from neuro.telemetry.schemas.request_history import HistoryGap

AdviceRule = Literal["remove_cookies", "public_paths", "recipe", "key_cookies", "override_ttl"]


class AdviceFix(TypedDict):
    """A rule that an operator can confirm. `/api/v1/advice/site` adds it to the site's table."""

    rule: Annotated[AdviceRule, "The setting to add"]
    values: Annotated[
        list[str], "Cookie names, path patterns, `Cache-Control` values or one recipe"
    ]
    lines: Annotated[list[str], "The rule as TOML"]


class SiteAdvice(TypedDict):
    """One reason why pages or assets of a site are not cached. The numbers are estimates."""

    site: Annotated[str, "Name of the site"]
    kind: Annotated[Literal["pages", "assets"], "HTML, or stylesheets, scripts, fonts and media"]
    cause: Annotated[
        str, "`cookie`, `no-ttl`, `set-cookie`, `private`, `unstable`, `vary` or `other`"
    ]
    text: Annotated[str, "The number of affected requests, and the cause"]
    evidence: Annotated[str, "The result of comparing the sampled responses"]
    action: Annotated[str, "What to do and its risk, or why the responses cannot be shared"]
    requests: Annotated[int, "Number of affected requests"]
    origin_s: Annotated[float, "Total time to first byte, which is the most that a fix saves"]
    period_s: Annotated[int, "Age of the oldest sample"]
    fix: Annotated[AdviceFix | None, "The offered rule, if any"]


class SiteBypass(TypedDict):
    """The recent page requests of a site that bypassed the cache because of credentials."""

    site: Annotated[str, "Name of the site"]
    text: Annotated[str, "Their number, the names of the cookies or the header, and what to do"]


class AdviceList(TypedDict):
    """The caching advice from the samples of all members."""

    advice: Annotated[list[SiteAdvice], "Advice with a rule first, then by origin time"]
    bypasses: Annotated[
        list[SiteBypass],
        "By site, the page requests whose credentials caused a bypass",
    ]
    warnings: Annotated[list[str], "Rules that appear to remove a session cookie"]
    gaps: Annotated[
        list[HistoryGap], "Members whose samples are missing, which withholds all rules"
    ]


class SiteTestPage(TypedDict):
    """An HTML page that two anonymous visitors have requested."""

    path: str
    is_cached: Annotated[bool, "Whether the site's rules and `recipe` would cache it"]


class SiteTestFinding(TypedDict):
    """Why some of the tested pages will not be cached, or should not be."""

    cause: Annotated[
        str,
        "`private`, `set-cookie`, `unstable`, `no-ttl`, `vary`, `csp-nonce` or `bypass`. "
        "`personal`, `restricted`, `request-header`, `failed` and `no-evidence` say why no recipe "
        "is recommended. "
        "`shared` and `no-sitemap` concern pages that will be cached. "
        "`no-listing` means that only the front page was tested",
    ]
    text: str
    paths: list[str]
    action: Annotated[str, "What to do and its risk, or why the pages cannot be shared"]
    fix: Annotated[AdviceFix | None, "The offered rule, if any"]
    settings: Annotated[dict[str, Any], "That rule as keys for the table of a new site"]


class SiteAdoption(TypedDict):
    """The settings for a site whose sitemap or redirect names a public host."""

    text: str
    hosts: Annotated[list[str], "The site's hosts, which now cover the public one"]
    public_url: str


class SiteRequirement(TypedDict):
    """The settings without which the recipe would give some clients the wrong version of a page."""

    text: Annotated[str, "The request headers that the pages depend on"]
    lines: Annotated[list[str], "The settings as TOML"]
    settings: Annotated[dict[str, Any], "The settings as keys for the table of a new site"]


class SiteTest(TypedDict):
    """The result of testing a site against its origin."""

    error: Annotated[str, "Why no page could be tested; otherwise empty"]
    is_unreachable: Annotated[bool, "Whether the origin gave no response for the front page"]
    recipe: Annotated[str, "The site's own recipe, or else the recommended one; may be empty"]
    requirement: Annotated[SiteRequirement | None, "Settings to add together with `recipe`"]
    summary: Annotated[str, "How many of the pages will be cached; empty after an error"]
    limits: Annotated[str, "What the test cannot see, if a recipe will cache the tested pages"]
    adoption: Annotated[SiteAdoption | None, "Only if the site's hosts are `*` or `localhost`"]
    pages: list[SiteTestPage]
    findings: list[SiteTestFinding]

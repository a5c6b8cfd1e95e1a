"""Schemas of the `[prediction]` and `[patterns]` sections."""

from __future__ import annotations

from dataclasses import dataclass

from neuro.config.option_declaration import option
from neuro.config.value_types import BOOLEAN, URL_PATTERNS


@dataclass(frozen=True, slots=True, kw_only=True)
class PredictionConfig:
    """Refresh-ahead and predictive prefetch, limited by a request and a byte budget."""

    enabled: bool = option(
        BOOLEAN,
        "Enable prediction, including refresh-ahead: revalidate popular objects before they "
        "expire, so that clients do not wait for them. A site can opt out with `prediction = "
        "false`",
        reason="a 304 response is cheap for the origin, and the budgets limit all background "
        "requests",
        default=True,
        is_public=True,
    )
    next_pages: bool = option(
        BOOLEAN,
        "Learn which URLs clients request next, and prefetch them if they are not cached. "
        "`patterns.cookies` and `patterns.exclude` also apply to this",
        reason="it learns from anonymous requests, in at most 1/128 of the host's memory or 32 MiB",
        default=True,
        is_public=True,
    )
    training: bool = option(
        BOOLEAN,
        "Fine-tune the shipped models on recent traffic, and activate new weights if they do "
        "better. If false, models that are already active stay in use",
        reason="training has the lowest CPU priority, and starts only if enough memory is free",
        default=True,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class PatternsConfig:
    """Access patterns: recorded sequences of public URLs, used to predict the next request."""

    enabled: bool = option(
        BOOLEAN,
        "Record in the replicated KV store which public pages clients view in sequence. "
        "Requires `prediction.next_pages`",
        reason="the records exclude client addresses, logged-in requests and URLs that only a few "
        "clients request",
        default=True,
        is_public=True,
    )
    cookies: bool = option(
        BOOLEAN,
        "Also record requests with a session cookie, if they were served a public response from "
        "the cache",
        reason="analytics cookies and `site.key.ignored_cookies` never count as session cookies",
        default=False,
        is_public=True,
    )
    exclude: tuple[str, ...] | None = option(
        URL_PATTERNS,
        "URLs that are never recorded, as `HOST/PATH?QUERY` patterns. `*` matches any characters "
        "and `?` matches one character",
        default_text="none",
        is_public=False,
    )

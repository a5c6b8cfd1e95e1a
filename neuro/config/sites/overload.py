"""Schema of `[site.overload]` (overload protection)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from neuro.config.option_declaration import option
from neuro.config.sites.conditions import PATHS, KeyProblem
from neuro.config.sites.site_value_types import array
from neuro.config.sites.wildcard_values import COOKIE_PATTERN
from neuro.config.value_types import BOOLEAN, choice


@dataclass(frozen=True, slots=True, kw_only=True)
class OverloadConfig:
    """Overload protection: adaptive concurrency limit, priority queue and waiting page.

    While an origin is overloaded, requests for it are queued by priority. A client that would wait
    too long gets a waiting page (load shedding) that retries automatically with a higher priority.
    It has no effect under normal load and never affects cache hits. Clients in `site.limits.exempt`
    are prioritized.
    """

    mode: Literal["auto", "dry-run", "off"] = option(
        choice("auto", "dry-run", "off"),
        "`auto` enables overload protection. `dry-run` measures the load and counts the requests "
        "that would be shed, but admits all of them. `off` disables it",
        default="auto",
        is_public=True,
    )
    challenge: bool = option(
        BOOLEAN,
        "While the origin is overloaded, require a proof of work from new browsers that request an "
        "uncached page. Those without JavaScript wait instead",
        default=False,
        is_public=True,
    )
    priority_paths: tuple[str, ...] = option(
        PATHS,
        "Paths that are prioritized in the queue and never get the waiting page, for example "
        "`/checkout*`",
        default=(),
        is_public=False,
    )
    session_cookies: tuple[str, ...] = option(
        array(COOKIE_PATTERN, plural="cookies"),
        "Cookies of logged-in users. Requests with one of them are prioritized and never get the "
        "waiting page. `*` matches any characters",
        default=(),
        default_text="every cookie that is not ignored (see `site.key.ignored_cookies`)",
        is_public=True,
    )

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if the challenge could never apply."""
        if self.challenge and self.mode == "off":
            yield "challenge", 'has no effect with `mode = "off"`; remove one of them'

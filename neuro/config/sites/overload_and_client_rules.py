"""Schemas of `[site.overload]` (overload protection) and `[[site.client]]` (client rules)."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import stat
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from neuro.config.option_declaration import option
from neuro.config.secret import read_secret
from neuro.config.sites.site_value_types import NETWORK, RATE, Network, Rate, array
from neuro.config.sites.wildcard_values import AGENT_PATTERN, COOKIE_PATTERN, PATH_PATTERN
from neuro.config.value_types import choice
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from pathlib import Path

PASSWORD_BYTES_MIN = 8
_PATHS = array(PATH_PATTERN, plural="path patterns")


@dataclass(frozen=True, slots=True, kw_only=True)
class OverloadConfig:
    """Overload protection: adaptive concurrency limit, priority queue and waiting page.

    While an origin is overloaded, requests for it are queued by priority. A client that would wait
    too long gets a waiting page (load shedding) that retries automatically with a higher priority.
    It has no effect under normal load and never affects cache hits. Clients in `site.limits.exempt`
    are prioritized.
    """

    mode: str = option(
        choice("auto", "dry-run", "off"),
        "`auto` enables overload protection. `dry-run` measures the load and counts the requests "
        "that would be shed, but admits all of them. `off` disables it",
        default="auto",
    )
    priority_paths: tuple[str, ...] = option(
        _PATHS,
        "Paths that are prioritized in the queue and never get the waiting page, for example "
        "`/checkout*`",
        default=(),
    )
    session_cookies: tuple[str, ...] = option(
        array(COOKIE_PATTERN, plural="cookies"),
        "Cookies of logged-in users. Requests with one of them are prioritized and never get the "
        "waiting page. `*` matches any characters",
        default=(),
        default_text="every cookie that is not ignored (see `site.key.ignored_cookies`)",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRule:
    """Client rules: block or rate limit bots and other clients by `User-Agent` or network.

    The first rule whose conditions all match applies. Rules never apply to `GET` or `HEAD` requests
    for `/robots.txt`. Note that any client can forge its `User-Agent`.
    """

    user_agents: tuple[str, ...] = option(
        array(AGENT_PATTERN, plural="strings"),
        "Match requests whose `User-Agent` contains one of these strings, ignoring case. `*` "
        "matches any characters",
        default=(),
    )
    networks: tuple[Network, ...] = option(
        array(NETWORK, plural="networks"),
        "Match requests from one of these IP addresses or networks",
        default=(),
    )
    path: tuple[str, ...] = option(_PATHS, "Paths that the rule applies to", default=("/*",))
    action: str = option(
        choice("deny", "throttle", "allow"),
        "`deny` responds with 403. `throttle` responds with 429 above `rate`. `allow` exempts the "
        "client from the rules that follow",
        default="deny",
    )
    rate: Rate | None = option(
        RATE, "Rate limit for `throttle`, shared by all clients that match the rule"
    )
    applies_to: str = option(
        choice("all", "misses"),
        "Whether the rule applies to `all` requests or only to cache `misses`. With `all`, every "
        "request for the rule's paths takes the slow path, including hits",
        default="all",
    )

    def find_errors(self) -> Iterator[tuple[str, str]]:
        """Yield (key, message) if there is no condition or `rate` does not fit `action`."""
        if not self.user_agents and not self.networks:
            yield (
                "user_agents",
                'the rule has no client condition; set `user_agents = ["GPTBot"]` or `networks`',
            )
        if "" in self.user_agents:
            yield (
                "user_agents",
                "an empty string would match every client; use a part of the `User-Agent`",
            )
        if self.action == "throttle" and self.rate is None:
            yield "action", '`throttle` requires a rate; add `rate = "1/s"`'
        if self.action != "throttle" and self.rate is not None:
            yield "rate", 'has no effect with this action; set `action = "throttle"`'


def check_password_file(file: Path) -> str | None:
    """Return an error message if `file` is not a valid basic auth password file, otherwise None."""
    try:
        text = read_secret(file, bytes_min=PASSWORD_BYTES_MIN).reveal()
        mode = file.stat().st_mode
    except ConfigError as error:
        return error.message
    except OSError as error:
        return f"`{file}` cannot be read: {error.strerror}"
    name, _, password = text.partition(":")
    if not name or not password:
        return f"`{file}` must contain one line `NAME:PASSWORD`"
    if mode & stat.S_IROTH:
        return f"`{file}` is world-readable; run `chmod 600 {file}`"
    return None

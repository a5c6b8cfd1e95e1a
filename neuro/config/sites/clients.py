"""Which clients go first while an origin suffers, and rules about clients by name.

Owns the schema of `[site.overload]` and `[[site.client]]`. Never looks at a request.
"""

# ruff: noqa: RUF009 (setting() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import stat
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from neuro.config.kinds import choice
from neuro.config.secret import read_secret
from neuro.config.sites.kinds import NETWORK, RATE, Network, Rate, array
from neuro.config.sites.patterns import AGENT_PATTERN, COOKIE_PATTERN, PATH_PATTERN
from neuro.config.table import setting
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from pathlib import Path

PASSWORD_BYTES_MIN = 8
_PATHS = array(PATH_PATTERN, plural="path patterns")


@dataclass(frozen=True, slots=True, kw_only=True)
class OverloadConfig:
    """While an origin has more to do than it can, requests for it stand in a line.

    Who would wait too long gets a page that comes back by itself, and then goes ahead. Nothing
    happens on a quiet day, and never to what is cached. `exempt` of `[site.limits]` goes first.
    """

    mode: str = setting(
        choice("auto", "dry-run", "off"),
        "`dry-run` measures and counts whom it would send away, and lets everybody through",
        default="auto",
    )
    priority_paths: tuple[str, ...] = setting(
        _PATHS, "Paths that are let in front and never get the page, like `/checkout*`", default=()
    )
    session_cookies: tuple[str, ...] = setting(
        array(COOKIE_PATTERN, plural="cookies"),
        "Cookies of a login, for which the same holds; `*` matches any characters",
        default=(),
        default_text="any but the harmless ones",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRule:
    """Clients by name, to refuse or to slow down. The first rule whose conditions all hold counts.

    No rule is for reading `/robots.txt`. Anybody can send any `User-Agent`.
    """

    user_agents: tuple[str, ...] = setting(
        array(AGENT_PATTERN, plural="texts"),
        "Requests whose `User-Agent` has one of these in it, in capitals or not; `*` matches "
        "any characters",
        default=(),
    )
    networks: tuple[Network, ...] = setting(
        array(NETWORK, plural="networks"), "Requests from one of these networks", default=()
    )
    path: tuple[str, ...] = setting(_PATHS, "Paths it is for", default=("/*",))
    action: str = setting(
        choice("deny", "throttle", "allow"),
        "403; 429 beyond `rate`; or nothing, as an exception to the rules below",
        default="deny",
    )
    rate: Rate | None = setting(RATE, "For `throttle`: requests of all these clients together")
    applies_to: str = setting(
        choice("all", "misses"),
        "`all` requests, or only those that are not answered from the cache; `all` takes every "
        "request for its paths off the native path",
        default="all",
    )

    def find_faults(self) -> Iterator[tuple[str, str]]:
        """A rule names somebody, and has a rate just where it slows down."""
        if not self.user_agents and not self.networks:
            yield "user_agents", 'names nobody: write `user_agents = ["GPTBot"]`, or `networks`'
        if "" in self.user_agents:
            yield "user_agents", "an empty text is in every name: write a word of it"
        if self.action == "throttle" and self.rate is None:
            yield "action", '`throttle` needs a rate: write `rate = "1/s"`'
        if self.action != "throttle" and self.rate is not None:
            yield "rate", 'counts only for who is slowed down: write `action = "throttle"`'


def find_password_fault(file: Path) -> str | None:
    """Why a file cannot hold the password of a site."""
    try:
        text = read_secret(file, bytes_min=PASSWORD_BYTES_MIN).reveal()
        mode = file.stat().st_mode
    except ConfigError as error:
        return error.message
    except OSError as error:
        return f"`{file}` cannot be read: {error.strerror}"
    name, _, password = text.partition(":")
    if not name or not password:
        return f"`{file}` must hold one line `NAME:PASSWORD`"
    if mode & stat.S_IROTH:
        return f"`{file}` can be read by everybody; run `chmod 600 {file}`"
    return None

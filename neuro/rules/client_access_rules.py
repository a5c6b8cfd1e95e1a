"""Rules about clients by name: what they call themselves, where they are, a password.

Owns which rule a request meets, the buckets of those that slow down, and the check of a password.
Never what the client is told (site_rules.py). No name is here that an operator has not written.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from typing import TYPE_CHECKING, Final

from neuro.config.secret import read_secret
from neuro.config.sites.overload_and_client_rules import PASSWORD_BYTES_MIN
from neuro.config.sites.site_value_types import Rate
from neuro.http.proxying.cookie_header_wildcards import NamePatterns
from neuro.rules.client_network_grouping import networks_of
from neuro.rules.matchers import NetworkSet, PathSet, normal_path, path_of
from neuro.rules.rate_limit import EVERYBODY, RateLimit

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from neuro.config.sites.overload_and_client_rules import ClientRule
    from neuro.engine.internal_request_info import AnyRequest
    from neuro.http.headers import Headers

BURST: Final = 10
"""Requests that a rule lets through at once before its rate counts."""
GUESSES: Final = Rate(10, 60_000)
"""Wrong passwords of one client, after as many at once."""


class ClientRuleMatcher:
    """One `[[site.client]]`."""

    def __init__(self, config: ClientRule) -> None:
        self.action = config.action
        self.counts_hits = config.applies_to == "all" and config.action != "allow"
        self.paths = PathSet(config.path)
        self._agents = NamePatterns(
            f"*{text.lower()}*".encode("ascii") for text in config.user_agents
        )
        self._networks = NetworkSet(config.networks)
        self._limit = None if config.rate is None else RateLimit(config.rate, BURST, 1)
        interval_ms = 0.0 if config.rate is None else config.rate.period_ms / config.rate.events
        self.severity = (config.action == "deny", interval_ms, self.counts_hits)

    def is_for(self, address: str, agent: bytes, path: bytes) -> bool:
        """Whether all its conditions hold; `agent` is in lower case."""
        if self._agents and agent not in self._agents:
            return False
        if self._networks and address not in self._networks:
            return False
        if self.action == "allow":  # no spelling leads from what is allowed to what is not
            return self.paths.covers(path, normal_path(path))
        return self.paths.protects(path)

    def take(self, now_ms: float) -> float:
        """Counts a request; 0, or the milliseconds to wait."""
        return 0.0 if self._limit is None else self._limit.take(EVERYBODY, now_ms)


def find_rule(
    rules: Sequence[ClientRuleMatcher], facts: AnyRequest, fields: Headers
) -> ClientRuleMatcher | None:
    """The first that is for a request. Everybody may read what robots are asked to leave alone.

    A path with several readings may be another rule's to the origin: it gets the severest of them.
    """
    if not rules or (facts.target == b"/robots.txt" and facts.method in (b"GET", b"HEAD")):
        return None
    agent, path = (fields.combined(b"user-agent") or b"").lower(), path_of(facts.target)
    met = []
    for rule in rules:
        if rule.is_for(facts.client_address, agent, path):
            met.append(rule)
            if rule.paths.covers(path, normal_path(path)):
                break
    return max(met, key=lambda rule: rule.severity, default=None)


class Password:
    """One name and password for a whole site. Source: RFC 7617."""

    def __init__(self, file: Path) -> None:
        secret = read_secret(file, bytes_min=PASSWORD_BYTES_MIN)
        self._digest = hashlib.sha256(secret.reveal().encode("ascii")).digest()
        self._guesses = RateLimit(GUESSES, GUESSES.events)

    def is_given(self, fields: Headers) -> bool:
        """Whether a request has both right."""
        scheme, _, text = (fields.get_single(b"authorization") or b"").partition(b" ")
        try:
            given = base64.b64decode(text.strip(), validate=True)
        except binascii.Error:
            return False
        is_same = hmac.compare_digest(hashlib.sha256(given).digest(), self._digest)
        return is_same and scheme.lower() == b"basic"

    def count_guess(self, address: str, fields: Headers, now_ms: float) -> float:
        """0, or the milliseconds for which a client is not told whether it is right."""
        if b"authorization" not in fields:
            return 0.0
        networks = networks_of(address)
        if self.is_given(fields):
            return self._guesses.find_wait_ms(networks, now_ms)
        return self._guesses.take(networks, now_ms)

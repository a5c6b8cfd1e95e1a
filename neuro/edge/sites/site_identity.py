"""Site IDs, which tie a cached response to the site that fetched it.

A cache key has no site, so after a change of the configuration a URL may lead to another site's
response. The engine therefore stores the site's ID with each object, and ignores the objects of
other IDs.

IDs are random and local to a node. A site keeps its ID through edits: each configuration is
compared with the previous one, which is saved for the next start. Peers compare `digest` instead.
"""

from __future__ import annotations

import dataclasses
import json
import secrets
from collections import defaultdict
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config import data_files
from neuro.config.sites.conditions import Conditions
from neuro.edge.sites.cache_rules_hash import list_non_default_settings

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence
    from pathlib import Path

    from neuro.config.sites.conditions import RequestRule
    from neuro.config.sites.schema import SiteConfig


_ID_MAX: Final = (1 << 32) - 1
"""The engine reserves 0 for the objects of no site."""
_TTL_RULES_VERSION: Final = b"2"
"""Change this when the same TTL rules share fewer responses than before. During a rolling upgrade,
a node then takes no copy that only the previous version would have stored.
"""
_CLIENT_LISTS: Final = frozenset({"networks", "countries", "asns", "user_agents"})
"""Conditions that list clients. Like an allowlist, they change without making a path public."""
_CONDITIONS: Final = {item.name for item in dataclasses.fields(Conditions)} - _CLIENT_LISTS
_CLIENT_CONDITIONS: Final = (_CONDITIONS | _CLIENT_LISTS) - {"path", "methods", "scheme"}


class SiteIdentity(NamedTuple):
    """The settings by which a site is recognized in another configuration."""

    name: str
    """Empty if the site has none."""
    hosts: tuple[str, ...]
    origins: tuple[str, ...]
    restrictions: tuple[str, ...]
    """A hash of each path and condition that admits only some clients, without the credentials."""
    may_reject: bool
    """Whether any rule can turn some clients away, even if it is not a known restriction."""

    @classmethod
    def of(cls, site: SiteConfig) -> SiteIdentity:
        origins = site.origins or [origin for route in site.route for origin in route.origins]
        urls = tuple(sorted({f"{each.url} {site.origin_host or ''}".strip() for each in origins}))
        restrictions = tuple(sorted(set(_list_restrictions(site))))
        responders = any(map(_selects_clients, (*site.respond, *site.redirect)))
        may_reject = bool(restrictions or responders or site.access or site.client)
        return cls(site.name, site.hosts, urls, restrictions, may_reject)

    @property
    def digest(self) -> bytes:
        """A hash that nodes compare before sharing objects.

        It covers the origins only if access is restricted, because each node may use a nearby one.
        """
        origins = self.origins if self.restrictions else ()
        return _hash((self.name, sorted(self.hosts), self.restrictions, origins)).encode()


def digest_for_peers(site: SiteConfig, rules_digest: bytes) -> bytes:
    """Return the value on which two nodes must agree to share a site's responses."""
    version = _TTL_RULES_VERSION if site.ttl else b""
    return rules_digest + SiteIdentity.of(site).digest + version


SiteIds = dict[SiteIdentity, int]


def assign_ids(previous: Mapping[SiteIdentity, int], sites: Iterable[SiteIdentity]) -> SiteIds:
    """Return the IDs of `sites`: that of `previous` for an edited site, and otherwise a new one."""
    ids = {site: previous.get(site, 0) for site in sites}
    changed = [site for site, number in ids.items() if not number]
    gone = [site for site in previous if site not in ids]
    for old, new in _pair(gone, changed, previous, ids) if gone and changed else ():
        if _may_inherit(old, new):
            ids[new] = previous[old]
    return {site: number or 1 + secrets.randbelow(_ID_MAX) for site, number in ids.items()}


def _may_inherit(old: SiteIdentity, new: SiteIdentity) -> bool:
    """Whether `new` may serve restricted responses of `old`.

    A node that was down cannot tell an edit from a removal followed by an addition.
    """
    if not old.may_reject:
        return True
    return set(old.restrictions) <= set(new.restrictions) and _shares_origin(old, new)


def _shares_origin(old: SiteIdentity, new: SiteIdentity) -> bool:
    return not set(old.origins).isdisjoint(new.origins)


def _pair(
    gone: Sequence[SiteIdentity],
    changed: Sequence[SiteIdentity],
    all_old: Iterable[SiteIdentity],
    all_new: Iterable[SiteIdentity],
) -> Iterator[tuple[SiteIdentity, SiteIdentity]]:
    """Yield the old and new sites that resemble each other more than any third site."""
    old_origins = {url for site in all_old for url in site.origins}
    new_origins = {url for site in all_new for url in site.origins}
    by_host = {host: site for site in gone for host in site.hosts}
    scores: dict[tuple[SiteIdentity, SiteIdentity], tuple[bool, ...]] = {}
    for new in changed:
        for old in {by_host[host] for host in new.hosts if host in by_host}:
            # If either side's origins belong to a different site, a host has moved between them.
            is_moved = not (new.name or _shares_origin(old, new)) and not (
                old_origins.isdisjoint(new.origins) and new_origins.isdisjoint(old.origins)
            )
            if old.name == new.name and not is_moved:
                is_nested = set(old.hosts) <= set(new.hosts) or set(new.hosts) <= set(old.hosts)
                scores[old, new] = (_shares_origin(old, new), is_nested)
    rivals = defaultdict(list)
    for pair, score in scores.items():
        for site in pair:
            rivals[site].append(score)
    for pair, score in scores.items():
        if all(sum(other >= score for other in rivals[site]) == 1 for site in pair):
            yield pair


def _list_restrictions(site: SiteConfig) -> Iterator[str]:
    denying = [rule for rule in site.client if rule.action == "deny"]
    has_exemption = any(rule.action == "allow" for rule in site.client)
    exceptions = [
        *(rule for rule in site.access if rule.unless),
        *(rule for rule in denying if rule.unless or has_exemption),
        *(
            rule
            for rule in (*site.respond, *site.redirect)
            if any(map(_selects_clients, rule.unless))
        ),
    ]
    rules: dict[str, Iterable[RequestRule]] = {
        "password": (rule for rule in site.access if rule.password_file),
        "allow": (rule for rule in site.access if rule.allow),
        "exception": (rule for rule in exceptions if not _is_blocklist(rule)),
        "forward_auth": (rule for rule in site.forward_auth if rule.cache),
    }
    for kind, matching in rules.items():
        for rule in matching:
            conditions = [
                list_non_default_settings(rule, _CONDITIONS - {"path"}),
                *(list_non_default_settings(each, _CONDITIONS) for each in rule.unless),
            ]
            yield from (_hash((kind, path, conditions)) for path in rule.path)
    for path in site.signed.paths:
        yield _hash(("signed", path, list_non_default_settings(site.signed, ("when", "unless"))))


def _is_blocklist(rule: RequestRule) -> bool:
    """Whether a rule applies only to listed clients. A list may also stand for all of them."""
    lists_all = "*" in rule.user_agents or any(not each.prefixlen for each in rule.networks)
    return not lists_all and any(getattr(rule, name) for name in _CLIENT_LISTS)


def _selects_clients(conditions: Conditions) -> bool:
    """Whether a rule or its exceptions can treat two clients of one URL differently."""
    is_own = any(getattr(conditions, name) for name in _CLIENT_CONDITIONS)
    return is_own or any(map(_selects_clients, getattr(conditions, "unless", ())))


def _hash(value: object) -> str:
    return blake2b(json.dumps(value, sort_keys=True).encode(), digest_size=8).hexdigest()


class SiteIdFile:
    """The IDs of a node's latest configuration. Without `data_dir`, nothing is saved."""

    def __init__(self, data_dir: Path | None) -> None:
        self._path = None if data_dir is None else data_files.SITE_IDS.locate(data_dir)
        self._saved: SiteIds | None = None

    def load(self) -> SiteIds:
        """Return the saved IDs, or none if the file is missing or corrupt."""
        if self._path is None:
            return {}
        self._saved = data_files.SITE_IDS.load(self._path, _decode_ids)
        return self._saved or {}

    def save(self, ids: SiteIds) -> None:
        """Write the IDs if they have changed. This blocks. A failure is logged."""
        if self._path is None or ids == self._saved:
            return
        self._saved = None
        rows = [(number, *site) for site, number in ids.items()]
        # The next start must not compare its sites with an older configuration.
        if data_files.SITE_IDS.save_or_delete(self._path, json.dumps(rows).encode()):
            self._saved = ids


def _decode_ids(content: bytes) -> SiteIds:
    return {
        SiteIdentity(name, tuple(hosts), tuple(origins), tuple(rules), may_reject): number
        for number, name, hosts, origins, rules, may_reject in json.loads(content)
        if isinstance(number, int) and 0 < number <= _ID_MAX
    }

"""The table that maps host names to sites, with lazy creation of site handlers.

A node can have thousands of sites. Most are idle and differ only in hosts and origins, so their
handlers are created on the first request and their engine rules are shared. A reload reuses
unchanged sites. Everything that can fail happens when the table is built, not during a request.
"""

from __future__ import annotations

import functools
from dataclasses import dataclass, fields, replace
from hashlib import blake2b
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from neuro.config.file_snapshot import config_files
from neuro.config.sites.schema import SITE_FILE_KEYS, SiteConfig
from neuro.config.sites.site_value_types import LOCAL_HOSTS
from neuro.edge.sites.host_routing import ENGINE_ROWS_MAX, HostTable, encode_sites, host_of
from neuro.edge.sites.site_identity import SiteIdentity, assign_ids
from neuro.edge.sites.site_policy_builder import make_rules
from neuro.engine.cache.key import (
    OBJECT_PATH,
    SITE_PREFIX,
    normalize_prefix,
    target_of,
)
from neuro.engine.cache.purge_rule import Selector, SelectorKind
from neuro.engine.settings import EdgeSettings
from neuro.telemetry.schemas import SCHEMA_VERSION
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from neuro.abi import records
    from neuro.abi.encoding import Encoded
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_identity import SiteIds
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.settings import SiteSettings
    from neuro.telemetry.schemas.stats import Site as SiteDocument

EAGER_SITES_MAX: Final = 64
"""Number of sites opened eagerly (about 1 ms each), so that their origins appear in the status."""
OPEN_STEP_SITES: Final = 16
"""Sites opened per event loop iteration. All sites with files or health checks are opened eagerly,
and thousands at once would delay Raft heartbeats.
"""
_PER_SITE_SETTINGS: Final[dict[str, Any]] = {
    "hosts": (),
    "origin_host": None,
    "name": "alike",
    "public_url": "",
}
"""Settings that may differ between sites that share engine rules, with neutral values. Their
origins may differ too, but rules depend on whether there are any, and on `dashboard`.
"""
_NO_RULES: Final = SiteConfig()
_COMPILED_FILE_KEYS: Final = [key for key, use in SITE_FILE_KEYS.items() if use.read_by == "rules"]
_get_shared_settings = attrgetter(
    *(item.name for item in fields(SiteConfig) if item.name not in (*_PER_SITE_SETTINGS, "origins"))
)


@dataclass(slots=True, eq=False)
class _Site:
    settings: SiteSettings
    hosts: tuple[str, ...]
    rules: SiteRules | None
    """Set only for a site that is opened eagerly."""
    shared_rules: SiteRules
    """The rules that the engine gets, which other sites may share."""
    identity: SiteIdentity
    handler: Site | None = None
    files: Mapping[str, object] | None = None
    """Fingerprints of the files that the rules were compiled from; None if one was changing."""

    @property
    def title(self) -> str:
        return self.settings.title

    def list_origin_urls(self) -> list[str]:
        config = self.settings.down_site or self.settings.rules
        if config is not None and (self.settings.down_site or config.serves_dashboard):
            return [origin.url for each in config.origin_sets for origin in each.origins]
        return [origin.url for origin in self.settings.list_origins()]


class SiteTable:
    """A node's sites by host name. It can be built in any thread but is used on the event loop."""

    def __init__(
        self,
        open_site: Callable[[SiteSettings, SiteRules], Site],
        settings: EdgeSettings | None = None,
        active: SiteTable | None = None,
        checked: SiteTable | None = None,
        *,
        saved_ids: SiteIds | None = None,
    ) -> None:
        """Build the table, reusing the unchanged sites of the `active` and `checked` tables.

        `saved_ids` are the site IDs of the previous process, for the first table after a start.

        Raises:
            ConfigError, OSError: A file that a site refers to is unusable.
        """
        settings = settings or EdgeSettings()
        self._open_site = open_site
        self._trusted = settings.trusted_proxies  # Each handler has a copy.
        self._trusts_forwarded_host = settings.trusts_forwarded_host
        self._object_hosts = settings.object_api.config.hosts
        self._object_host_table = HostTable((host, True) for host in self._object_hosts)
        self._shared_rules_cache: dict[object, SiteRules] = {}
        is_same = (
            active is not None
            and active._trusted == self._trusted
            and active._trusts_forwarded_host == self._trusts_forwarded_host
        )
        known = {s.settings.hosts: s for s in active._sites} if active and is_same else {}
        unused = {id(s.settings): s for s in checked._sites if not s.handler} if checked else {}
        self._sites: list[_Site] = []
        self.has_changed_sites = False
        """Whether a site is new or has other settings than in `active`."""
        self.compiled_count = 0
        """Number of sites that could not be reused."""
        fingerprint = functools.cache(_fingerprint_file)  # Thousands of sites may share a file.
        for index, wanted in enumerate(settings.sites):
            site = known.get(wanted.hosts)
            if site is None or (site.settings is not wanted and site.settings != wanted):
                self.has_changed_sites = True
                site = unused.get(id(wanted)) if is_same else None
            files = {file: fingerprint(file) for file in _list_files(wanted)}
            if site is None or site.files != files:
                site = self._compile(wanted, files, is_eager=index < EAGER_SITES_MAX or bool(files))
                self.compiled_count += 1
            self._sites.append(site)
        self._hosts = HostTable((host, site) for site in self._sites for host in site.hosts)
        self.local_alias = self._find_local_alias()
        """The public URL for which the engine serves requests to `localhost`, or nothing."""
        self._titled = {site.title: site for site in self._sites}
        self.titles = self._titled.keys()
        self.shielded_titles = [
            site.title
            for site in settings.sites
            if (site.down_site or site.rules or _NO_RULES).shield
        ]
        self.rows: dict[str, int] = dict(active.rows) if active else {"": 0}
        """Each site's row in the engine's counters. Rows are never reused, because responses can
        outlive a table.
        """
        for title in self.titles:
            if len(self.rows) < ENGINE_ROWS_MAX:
                self.rows.setdefault(title, len(self.rows))
        previous_ids = saved_ids or (active.ids if active else {})
        self.ids: SiteIds = previous_ids
        """The IDs of the sites. A node that waits for its configuration keeps the previous ones."""
        if not settings.lacks_revision:
            self.ids = assign_ids(previous_ids, (site.identity for site in self._sites))
        self.lost_hosts: list[str] = []
        """The host patterns, of either table, that a site of `active` no longer serves."""
        if active and self.ids != previous_ids:
            hosts = {host for site in (*active._sites, *self._sites) for host in site.hosts}
            find_old, find_new = active._find_host_id, self._find_host_id
            self.lost_hosts = [host for host in hosts if find_old(host) not in (0, find_new(host))]
        self._groups = _group_by_rules(self._sites)
        self.geo_conditions = {key for rules, _ in self._groups for key in rules.geo_conditions}
        self._encoded: tuple[int, Encoded[records.SiteTable]] | None = None

    def find(self, authority: bytes) -> Site | None:
        """Return the handler of the site for a normalized authority, opening it if necessary; or
        None.
        """
        site = self._hosts.find(authority)
        return None if site is None else site.handler or self._open(site)

    def is_object_api(self, authority: bytes, target: bytes) -> bool:
        """Whether a URL is for the object API, as the engine's `Table.isObjectPath` decides."""
        return target.startswith(OBJECT_PATH) and (
            self._hosts.find(authority) is None or bool(self._object_host_table.find(authority))
        )

    def normalize_selector(self, selector: Selector) -> Selector:
        """Normalize a purge selector by its site's key rules. Object API keys are unchanged."""
        selector = self._apply_local_alias(selector)
        if selector.kind is SelectorKind.PREFIX and selector.text.startswith(SITE_PREFIX):
            return Selector(SelectorKind.PREFIX, normalize_prefix(selector.text))
        if selector.kind is not SelectorKind.URL or not selector.text.startswith(SITE_PREFIX):
            return selector
        authority = split_key(selector.text).authority
        site = self.find(authority)
        if site is None:
            return selector
        target = target_of(selector.text)
        return Selector(SelectorKind.URL, site.rules.table.make_key(b"http", authority, target))

    def _find_local_alias(self) -> bytes:
        for host in LOCAL_HOSTS:
            site = self._hosts.find(host.encode())
            config = None if site is None else site.settings.rules
            if config is not None and config.public_url:
                return config.public_url.encode()
        return b""

    def _apply_local_alias(self, selector: Selector) -> Selector:
        """Replace a local host as zig/src/net/local_alias.zig does for requests."""
        if not self.local_alias or selector.kind in (SelectorKind.TAG, SelectorKind.ALL):
            return selector
        is_host = selector.kind is SelectorKind.HOST
        local = selector.text if is_host else split_key(selector.text).authority
        public = split_key(self.local_alias).authority
        is_same_site = self._hosts.find(local) is self._hosts.find(public)
        if host_of(local).decode("latin-1") not in LOCAL_HOSTS or not is_same_site:
            return selector
        return Selector(selector.kind, selector.text.replace(local, public, 1))

    def find_title(self, authority: bytes) -> str:
        """Return the name of the site that serves a host, or an empty string. Thread-safe."""
        site = self._hosts.find(authority)
        return "" if site is None else site.title

    def find_first_host(self, authority: bytes) -> str:
        """Return the first host pattern of the site that serves a host, or an empty string."""
        site = self._hosts.find(authority)
        return site.hosts[0] if site is not None and site.hosts else ""

    def find_id(self, title: str) -> int:
        """Return the ID that the engine stores with the responses of a site, or 0."""
        site = self._titled.get(title)
        return 0 if site is None else self.ids.get(site.identity, 0)

    def is_host_of(self, title: str, authority: str) -> bool:
        """Whether the site named `title` serves the host `authority`. Thread-safe."""
        site = self._hosts.find(authority.encode("latin-1"))
        return site is not None and site.title == title

    def describe(self, title: str) -> SiteDocument | None:
        """Return a site's hosts and origins for `/api/v1/site`, or None if it does not exist."""
        if (site := self._titled.get(title)) is None:
            return None
        config = site.settings.down_site or site.settings.rules
        return {
            "schema_version": SCHEMA_VERSION,
            "name": title,
            "hosts": list(site.hosts),
            "origins": list(dict.fromkeys(site.list_origin_urls())),
            "recipe": None if config is None else config.recipe,
            "public_url": "" if config is None else config.public_url,
            "has_checks": config is not None and config.has_checks,
        }

    def search(self, text: str) -> list[str]:
        """Return the names of the sites with `text` in a name, host or origin. Thread-safe."""
        found = []
        for title, site in self._titled.items():
            if text.lower() in "\n".join((title, *site.hosts, *site.list_origin_urls())).lower():
                found.append(title)
        return found

    def open(self) -> list[Site]:
        """Create the request handlers that are needed at startup, and return all existing handlers.

        The handler of any other site is created at its first request.
        """
        wanted = (site for site in self._sites if site.handler or site.rules)
        return [site.handler or self._open(site) for site in wanted]

    def open_gradually(self) -> Iterator[None]:
        """Create the same handlers as `open`, and yield after every `OPEN_STEP_SITES` of them."""
        missing = (site for site in self._sites if site.rules and not site.handler)
        for count, site in enumerate(missing, start=1):
            self._open(site)
            if count % OPEN_STEP_SITES == 0:
                yield

    def open_checked(self) -> Iterator[None]:
        """Create the handlers of all sites with background checks, and yield after each one."""
        for site in self._sites:
            config = site.settings.rules
            if not site.handler and config is not None and config.has_checks:
                self._open(site)
                yield

    def list_open(self) -> list[Site]:
        """Return the request handlers that have been created so far."""
        return [site.handler for site in self._sites if site.handler]

    def encode(self, text_every: int) -> Encoded[records.SiteTable]:
        """Serialize the site table in the engine's binary format.

        The engine then records one in `text_every` requests for the access log, or none if it is 0.
        The last result is cached, so that a thread can prepare it for the event loop.
        """
        if self._encoded is None or self._encoded[0] != text_every:
            self._encoded = text_every, self._encode(text_every)
        return self._encoded[1]

    def _encode(self, text_every: int) -> Encoded[records.SiteTable]:
        return encode_sites(
            groups=self._groups,
            text_every=text_every,
            trusted=self._trusted,
            trusts_forwarded_host=self._trusts_forwarded_host,
            object_hosts=self._object_hosts,
            rows={host: self.rows.get(s.title, 0) for s in self._sites for host in s.hosts},
            site_ids={host: self.ids.get(s.identity, 0) for s in self._sites for host in s.hosts},
        )

    def _find_host_id(self, host: str) -> int:
        site = self._hosts.find(host.encode("ascii"))
        return 0 if site is None else self.ids.get(site.identity, 0)

    def _open(self, site: _Site) -> Site:
        site.handler = self._open_site(site.settings, site.rules or make_rules(site.settings))
        return site.handler

    def _compile(
        self, settings: SiteSettings, files: Mapping[str, object], *, is_eager: bool
    ) -> _Site:
        """Make a site that is reusable only if the compiler has read the content in `files`."""
        with config_files.record_reads() as reads:
            site = self._make(settings, is_eager=is_eager)
        read = ((file, _fingerprint(data, mode)) for file, data, mode in reads if file in files)
        site.files = files if all(files[file] == each for file, each in read) else None
        return site

    def _make(self, settings: SiteSettings, *, is_eager: bool) -> _Site:
        config = settings.rules
        has_probes = any(each.health is not None for each in settings.origin_sets)
        is_eager = is_eager or has_probes
        if config is None or is_eager:
            rules = make_rules(settings)
            return _Site(
                settings,
                rules.hosts,
                rules,
                rules,
                SiteIdentity.of(settings.down_site or rules.config),
            )
        inherited = (settings.options.cache.request_directives, settings.redirects_to_https)
        origin_kind = (bool(config.origins), config.serves_dashboard)
        seen = (inherited, settings.hsts_s, origin_kind, _get_shared_settings(config))
        if (shared_rules := self._shared_rules_cache.get(seen)) is None:
            neutral = replace(settings, rules=replace(config, **_PER_SITE_SETTINGS))
            shared_rules = self._shared_rules_cache[seen] = make_rules(neutral)
        return _Site(
            settings,
            config.hosts,
            None,
            shared_rules,
            SiteIdentity.of(settings.down_site or config),
        )


def _list_files(site: SiteSettings) -> list[str]:
    """Return the files whose content is compiled into a site's rules."""
    if site.rules is None:
        return []
    return [str(file) for key, _, file in site.rules.files if key in _COMPILED_FILE_KEYS]


def _fingerprint_file(file: str) -> object:
    """Return a value that changes with a file's content or mode."""
    try:
        return _fingerprint(*config_files.read_with_mode(file, -1))
    except OSError:
        return object()  # Equal to no other value, so the compiler reports the error.


def _fingerprint(content: bytes, mode: int) -> object:
    return blake2b(content).digest(), mode


def _group_by_rules(sites: Sequence[_Site]) -> list[tuple[SiteRules, list[str]]]:
    """Group the sites for the engine: the first ones individually, the rest by equal rules."""
    groups: dict[object, tuple[SiteRules, list[str]]] = {}
    for index, site in enumerate(sites):
        table = site.shared_rules.table
        name = (
            index if index < EAGER_SITES_MAX else (table.encoded_for_engine, table.ignored_cookies)
        )
        groups.setdefault(name, (site.shared_rules, []))[1].extend(site.hosts)
    return list(groups.values())

"""What each site needs from its host: files, directories, sockets, databases and a DNS provider.

Parsing a site never reads the file system, so valid text stays valid. Everything that can differ
between hosts or over time is checked here instead, and yields a `SiteFault` for that site alone.
`neuro.server.site_availability` decides what a fault means for a running node.
"""

from __future__ import annotations

import functools
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.directories import collect_directories, restrict_socket
from neuro.config.file_snapshot import config_files
from neuro.config.revision import is_placeholder
from neuro.config.secret import SECRET_BYTES_MIN, read_secret
from neuro.config.sections.https import ACME, find_wildcard_errors
from neuro.config.sites.access import PASSWORD_BYTES_MIN, read_password_file
from neuro.config.sites.bucket import read_credentials
from neuro.config.sites.conditions import GEO_SETTINGS, find_geo_conditions
from neuro.config.sites.rules import ERROR_PAGE_BYTES_MAX
from neuro.config.sites.schema import SITE_FILE_KEYS
from neuro.errors import ConfigError
from neuro.util import file_status
from neuro.util.served_directory import ServedDirectory

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.config.directories import Directories
    from neuro.config.schema import Config
    from neuro.config.sites.schema import SiteConfig
    from neuro.util.served_directory import ServedSocket

CA_FILE_BYTES_MAX: Final = 16 << 20
"""No other file of a site may be as large. A bundle of all public CAs has about 200 KiB."""
_FileCheck = Callable[[Path], object]
"""Raises `ConfigError` or `OSError` if the file is unusable."""


class SiteFault(NamedTuple):
    """Something that a site needs, and that is unusable on this node."""

    site: str
    """The site's title; empty for a fault in what all sites share."""
    key: str
    """The site's setting, as `find_files` spells it; empty if there is no single one."""
    reason: str
    """The cause and the fix. It may contain paths, so it is not for the site's clients."""
    files: tuple[Path, ...] = ()
    is_error: bool = True
    """False if a configuration may have this fault: a directory can be deployed later."""
    is_fatal: bool = True
    """False if the site can be served anyway, from its other origins."""


class SiteDependencies:
    """The dependencies of a configuration's sites, collected once for repeated checks.

    Args:
        text: The TOML of the sites. A search in it saves a scan of all rules of thousands of sites.
    """

    def __init__(self, config: Config, text: str) -> None:
        self._config = config
        self.files = [
            (site.title, setting, file, _CHECKS[key])
            for site in config.sites
            for key, setting, file in site.files
        ]
        self.geo_conditions = [
            (site.title, key)
            for site in (config.sites if any(key in text for key in GEO_SETTINGS) else ())
            for key in sorted(find_geo_conditions(site))
        ]
        directories = collect_directories(config)
        self._origins = [
            (site.title, _list_origins(config, site, directories))
            for site in config.sites
            if site.has_local_origins
        ]
        self._name_faults = list(_find_name_faults(config))

    def find_faults(self) -> list[SiteFault]:
        """Check all dependencies, except certificates and the content of databases. This blocks."""
        find_error = functools.cache(_find_file_error)  # Thousands of sites may share a file.
        faults = [
            SiteFault(site, setting, reason, (file,))
            for site, setting, file, check in self.files
            if (reason := find_error(file, check))
        ]
        for site, key in self.geo_conditions:
            if reason := _find_database_error(self._config, key):
                faults.append(SiteFault(site, "", reason))
        for site, origins in self._origins:
            found = [fault for each in origins if each and (fault := _check_origin(site, each))]
            faults += [each._replace(is_fatal=len(found) == len(origins)) for each in found]
        return faults + self._name_faults


def _list_origins(
    config: Config, site: SiteConfig, directories: Directories
) -> list[ServedDirectory | ServedSocket | None]:
    """Return all origins of a site, with None for each that is reached over the network."""
    entries = (*site.shield, *site.origins, *(e for route in site.route for e in route.origins))
    return [
        directories.get((each.url, each.fallback)) or restrict_socket(config, each.url)
        for each in entries
    ]


def _check_origin(site: str, origin: ServedDirectory | ServedSocket) -> SiteFault | None:
    reason = origin.find_error()
    if isinstance(origin, ServedDirectory):
        try:
            os.stat(f"{origin.path}/.")  # noqa: PTH116 (`Path` drops the dot, which tests access)
        except OSError as error:
            text = f"the directory `{origin.path}` cannot be opened: {error.strerror}; "
            text += "create it or its link, or mount its volume"
            # A missing link has no target that could be permitted.
            text += f". Unless it is a link, {reason}" if reason else ""
            return SiteFault(site, "origins", text, is_error=bool(reason))
    return SiteFault(site, "origins", reason) if reason else None


def _find_name_faults(config: Config) -> Iterator[SiteFault]:
    https = config.https
    has_dns = config.zone.name or config.acme_dns.is_enabled
    if https.certificates == ACME and not (https.names or has_dns):
        for site in config.sites:
            for reason in find_wildcard_errors(site.hosts, https.acme_directory):
                yield SiteFault(site.title, "hosts", reason)


def _find_database_error(config: Config, key: str) -> str:
    setting = GEO_SETTINGS[key]
    if (file := getattr(config.node, setting.removeprefix("node."))) is None:
        return f"a rule tests `{key}`, which requires `{setting}`; set it and restart the node"
    return "" if os.access(file, os.R_OK) else f"{setting}: cannot read `{file}`; restore the file"


# -- Files.


def _find_file_error(file: Path, check: _FileCheck) -> str:
    try:
        with config_files.verify(file):
            check(file)
    except ConfigError as error:
        reason = error.message
    except OSError as error:
        reason = f"`{file}` cannot be read: {error.strerror}"
    else:
        return ""
    if is_placeholder(file):
        fix = "name it in the node's own file, or push from a host that has it"
        return f"file not found: `{file.name}` is not part of the revision; {fix}"
    return reason if os.access(file, os.R_OK) else f"{reason}; restore it, or change the setting"


def _check_secret(file: Path, bytes_min: int = SECRET_BYTES_MIN) -> None:
    read_secret(file, bytes_min=bytes_min)
    if config_files.read_mode(file) & stat.S_IROTH:
        raise ConfigError(f"`{file}` is world-readable; run `chmod 600 {file}`")


def _check_password(file: Path) -> None:
    read_password_file(file)
    _check_secret(file, PASSWORD_BYTES_MIN)


def _check_error_page(file: Path) -> None:
    if len(config_files.read(file, ERROR_PAGE_BYTES_MAX + 1)) > ERROR_PAGE_BYTES_MAX:
        raise ConfigError(f"`{file}` is larger than 1 MiB")


def check_ca_file(file: Path) -> None:
    """Raise `ConfigError` or `OSError` unless a file has certificates for verifying an origin."""
    if not file_status.is_file(file):
        raise ConfigError(f"`{file}` is not a file")
    if file.stat().st_size > CA_FILE_BYTES_MAX:
        raise ConfigError(f"`{file}` is larger than {CA_FILE_BYTES_MAX >> 20} MiB")
    _load_cas(file, hash(file.read_bytes()))


@functools.lru_cache(maxsize=1_024)  # A bundle of all public CAs takes 20 ms.
def _load_cas(file: Path, _content_hash: int) -> None:
    import ssl  # noqa: PLC0415 (slow import)

    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(file)
    except ssl.SSLError as error:
        raise ConfigError(f"cannot load `{file}`: expected certificates in PEM format") from error


def _select_check(key: str) -> _FileCheck:
    checks: dict[str, _FileCheck] = {
        "access.password_file": _check_password,
        "signed.key.file": _check_secret,
        "error_page.file": _check_error_page,
        "bucket.credentials_file": read_credentials,
        "tls_ca_file": check_ca_file,
    }
    return checks[key.removeprefix("route.").removeprefix("forward_auth.")]


_CHECKS: Final = {key: _select_check(key) for key in SITE_FILE_KEYS}
"""The import fails if a site gets a file setting without a check."""

"""The certificates that the edge serves: loading, installation, reloading and expiry warnings.

Changed files are reloaded, and the internal CA's certificate is renewed. An unusable file affects
only its own names: their old certificates stay in use, and without one their sites have a fault.
ACME certificates are supplied by `acme_issuer`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.pki.cert_expiry import ExpiryWarner, describe_expiry
from neuro.cluster.pki.cert_renewal import read_validity_periods
from neuro.config.file_snapshot import config_files
from neuro.config.sections.https import ACME, OFF, REQUIRED, certificate_names
from neuro.config.site_dependencies import SiteFault
from neuro.engine.settings import ClientVerification
from neuro.errors import ConfigError
from neuro.features.tls import internal_ca, pem_index
from neuro.features.tls.certified_names import find_covering_name, read_names, save_names
from neuro.features.tls.pem import FILE_BYTES_MAX, SNAPSHOT_GROUP, CertificateReader, list_files
from neuro.kvstore.mtls.certificates import CertificateError
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Mapping, Sequence

    from neuro.config import Config
    from neuro.config.file_snapshot import BundledFiles
    from neuro.config.sections.https import HttpsConfig, Source
    from neuro.engine.settings import TlsEngine
    from neuro.features.tls.pem import ServerCertificate
    from neuro.features.tls.status import Certificate as CertificateDocument
    from neuro.features.tls.status import ServedCertificates

POLL_S: Final = 10.0
LOCAL_DAYS_MIN: Final = internal_ca.DAYS / 3
"""Remaining validity, in days, at which the internal CA's certificate is renewed."""
REMARKS_LOGGED_MAX: Final = 100
"""Warnings that are logged for one set of certificates. The status document lists all of them."""
_log = logging.getLogger("neuro.server")
_Stamp = tuple[tuple[str, int, int, int], ...]


@dataclass(frozen=True, slots=True)
class PreparedCertificates:
    """Certificates that have been loaded and validated, ready to be installed."""

    config: HttpsConfig | None  # None before the first configuration.
    names: tuple[str, ...]
    certificates: tuple[ServerCertificate, ...]
    clients: ClientVerification | None = None
    stamp: _Stamp = ()
    reader: CertificateReader = field(default_factory=CertificateReader)
    """Passed on to the next read, so that it parses only new certificates."""
    errors: tuple[str, ...] = ()
    """The problems with the files that were skipped."""
    usable: frozenset[str] = frozenset()
    """The names of the usable certificates in the files."""
    lost: Mapping[str, str] = field(default_factory=dict)
    """The error for each name whose certificate is unusable."""
    has_former: bool = False
    """Whether `certificates` includes some that are no longer in the files."""

    @property
    def source(self) -> Source:
        """Where certificates come from: a keyword such as `acme`, or PEM files and directories."""
        return OFF if self.config is None else self.config.certificates


def preload_certificates(config: Config) -> PreparedCertificates | None:
    """Load the certificates without locking the data directory; return None unless they are files.

    Raises:
        ConfigError: The client CA file is unusable.
    """
    https = config.https
    if isinstance(https.certificates, tuple):
        names = certificate_names(https.names, config.sites)
        reader = CertificateReader(config.node.data_dir / pem_index.FILE_NAME)
        return _read_files(https, https.certificates, names, reader, config.node.data_dir)
    if https.certificates != OFF:
        load_client_verification(https)
    return None


def validate_certificates(config: HttpsConfig) -> None:
    """Load the certificate files that `config` names, without using the data directory.

    Raises:
        ConfigError: They are unusable.
    """
    if config.certificates != OFF:
        load_client_verification(config)
    if isinstance(config.certificates, tuple):
        CertificateReader().read(config.certificates)


def _read_files(
    config: HttpsConfig,
    paths: Sequence[Path | BundledFiles],
    names: tuple[str, ...],
    reader: CertificateReader,
    data_dir: Path,
    former: Sequence[ServerCertificate] = (),
) -> PreparedCertificates:
    """Load the usable certificates, and take those that are unusable from `former`."""
    stamp, clients = _stamp(config), load_client_verification(config)
    found, errors, failed = reader.read_usable(paths)
    usable = frozenset(name for each in found for name in each.served.names)
    lost: dict[str, str] = {}
    if errors:
        expected = read_names(data_dir).union(*(each.served.names for each in former))
        reasons = dict.fromkeys(expected, errors[0]) | dict(failed)
        lost = {name: reason for name, reason in reasons.items() if name not in usable}
    # An expired replacement is likely a wrong file. A start would serve it, so no name is lost.
    now = datetime.now(UTC)
    expired = usable & (_find_valid_names(former, now) - _find_valid_names(found, now))
    errors += tuple(
        f"the certificate in `{each.location}` expired on {each.not_after:%Y-%m-%d}: renew it"
        for each in found
        if not expired.isdisjoint(each.served.names)
    )
    needed = expired.union(lost)
    kept = [each for each in former if not found or not needed.isdisjoint(each.served.names)]
    found = [each for each in found if expired.isdisjoint(each.served.names)]
    # The first certificate is the default, and stays so.
    served = (*kept, *found) if kept and kept[0] is former[0] else (*found, *kept)
    return PreparedCertificates(
        config, names, served, clients, stamp, reader, errors, usable, lost, bool(kept)
    )


def create_ca_early(config: Config) -> None:
    """Create the node's own CA if the configuration uses it. Call this before binding the edge.

    A script can then wait for the port and read the CA certificate at once. A failure is left to
    `CertificateStore.prepare`, which reports it.
    """
    source = config.https.certificates
    if source != OFF and not isinstance(source, tuple):
        with contextlib.suppress(CertificateError, OSError):
            internal_ca.ensure_local_ca(config.node.data_dir)


class CertificateStore(Service):
    """Manager of a node's server certificates. While entered, it reloads changed files."""

    def __init__(self, engine: TlsEngine, data_dir: Path, *, poll_s: float = POLL_S) -> None:
        self._engine = engine
        self._data_dir = data_dir
        self._poll_s = poll_s
        reader = CertificateReader(data_dir / pem_index.FILE_NAME)
        self._current = self._checked = PreparedCertificates(None, (), (), reader=reader)
        self._acme: tuple[ServerCertificate, ...] = ()
        self._error = ""  # Why the latest files were rejected.
        self._http3_error: str | None = None
        self._rejected_stamp: _Stamp = ()
        self._issued: dict[str, list[ServerCertificate]] = {}  # Results of `find_issued`.
        self._warning = ExpiryWarner()
        self.replaced_ca: Path | None = None
        """The node's previous CA, if that was still valid when the last certificate was issued."""

    @property
    def served(self) -> tuple[ServerCertificate, ...]:
        """All server certificates. The first is the default if no name matches."""
        acme = self._acme if self._current.source == ACME else ()
        return (*acme, *self._current.certificates)

    @property
    def parsed_count(self) -> int:
        """Number of server certificates that have been parsed from files."""
        return self._current.reader.parsed_count

    @property
    def has_acme(self) -> bool:
        """Whether there is at least one ACME certificate, and none has expired."""
        now = datetime.now(UTC)
        return bool(self._acme) and all(each.days_left(now) > 0 for each in self._acme)

    def find_issued(self, host: str) -> list[ServerCertificate]:
        """Return the certificates that are served for a host, except that of the node's own CA."""
        if host not in self._issued:
            has_files = isinstance(self._current.source, tuple)
            own = () if has_files else self._current.certificates
            # A handshake prefers the exact name to a wildcard, which covers one label.
            exact, wildcard = (
                [each for each in self.served if name in each.served.names]
                for name in (host, f"*.{host.partition('.')[2]}")
            )
            self._issued[host] = [each for each in exact or wildcard if each not in own]
        return self._issued[host]

    def find_site_faults(self, config: Config) -> list[SiteFault]:
        """Return the problems with certificate files, and the sites that they affect. Blocks."""
        source = config.https.certificates
        if not isinstance(source, tuple) or not (prepared := self._prepare(config)).errors:
            return []
        files = tuple(each for each in source if isinstance(each, Path))
        faults = [SiteFault("", "", error, files) for error in prepared.errors]
        for site in config.sites:
            hosts = (host for host in site.hosts if not find_covering_name(host, prepared.usable))
            lost = (find_covering_name(host, prepared.lost) for host in hosts)
            reasons = [prepared.lost[name] for name in lost if name]
            if site.is_default and not prepared.usable:
                reasons += prepared.errors
            if reasons:
                reason = f"its certificate is unusable: {reasons[0]}"
                faults.append(SiteFault(site.title, "hosts", reason))
        return faults

    async def prepare(self, config: Config) -> PreparedCertificates:
        """Load and validate the configured certificates, without serving them yet.

        Raises:
            ConfigError: The client CAs or the node's own CA are unusable.
        """
        prepared = await asyncio.to_thread(self._prepare, config)
        if prepared.certificates is not self._current.certificates:
            served = [each.served for each in _without_superseded(prepared.certificates)]
            if not self._engine.accepts_certificates(served, prepared.clients):
                raise _make_config_error(
                    "cannot load a certificate or client CA into the edge engine: its key or "
                    "encoding is not supported"
                )
        return prepared

    def install(self, prepared: PreparedCertificates) -> None:
        """Serve the prepared certificates, starting with the next handshake.

        Raises:
            ConfigError: The engine rejected a certificate. The old ones stay in use.
        """
        before = self._current
        self._current = prepared
        if prepared.certificates and prepared.certificates is before.certificates:
            return
        try:
            self._serve()
        except ConfigError:
            self._current = before
            raise
        self._rejected_stamp = ()
        self._set_error("; ".join(prepared.errors))
        save_names(self._data_dir, (*prepared.usable, *prepared.lost))
        client_cas = prepared.config and prepared.config.client_ca_file
        other = str(client_cas or "")
        if not prepared.has_former:  # Otherwise, only the previous snapshot has all certificates.
            config_files.keep(
                SNAPSHOT_GROUP, [name for name, *_ in prepared.stamp if name != other]
            )
        config_files.keep("client CAs", [client_cas] if client_cas else [])
        remarks = [remark for each in prepared.certificates for remark in each.remarks]
        for remark in remarks[:REMARKS_LOGGED_MAX]:
            _log.warning("clients may reject certificate", extra={"reason": remark})
        if (suppressed := len(remarks) - REMARKS_LOGGED_MAX) > 0:
            extra = {"suppressed": suppressed, "fix": "see `neurocache ctl status -o json`"}
            _log.warning("more certificate warnings not logged", extra=extra)

    def set_acme_certificates(self, certificates: Sequence[ServerCertificate]) -> None:
        """Replace the ACME certificates, which take precedence over all others."""
        before, self._acme = self._acme, tuple(certificates)
        try:
            self._serve()
        except ConfigError:
            self._acme = before
            raise

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    def describe(self) -> ServedCertificates:
        """Return the certificates' source, names, validity and errors, for the status document."""
        now = datetime.now(UTC)
        source = self._current.source
        return {
            "source": source if isinstance(source, str) else "files",
            "certificates": [
                {
                    "names": list(each.served.names),
                    "from": each.location,
                    **describe_expiry(each.not_before, each.not_after, now),
                    "remarks": list(each.remarks),
                }
                for each in self.served
            ],
            "error": self._error or None,
            "http3_error": self._http3_error,
        }

    def _serve(self) -> None:
        self._issued.clear()
        try:
            served = [each.served for each in _without_superseded(self.served)]
            self._engine.set_certificates(served, self._current.clients)
        except ValueError as error:
            text = f"cannot load a certificate into the edge engine: {error}"
            raise ConfigError(text, faults=(text,)) from error
        self._open_http3()

    def _open_http3(self) -> None:
        """Open the UDP port if needed. A failure is not fatal, because clients can use TCP."""
        try:
            if self.served:
                self._engine.open_http3()
        except OSError as error:
            if error.strerror != self._http3_error:
                _log.warning("cannot open HTTP/3 port, retrying", extra={"reason": error.strerror})
            self._http3_error = error.strerror
        else:
            self._http3_error = None

    def _prepare(self, config: Config) -> PreparedCertificates:
        """Load the certificates, reusing unchanged files because thousands take seconds to read."""
        https, names = config.https, certificate_names(config.https.names, config.sites)
        if isinstance(https.certificates, tuple):
            stamp = _stamp(https)
            for known in (self._current, self._checked):
                if known.config == https and known.stamp == stamp:
                    return replace(known, config=https, names=names)
        self._checked = self._read(https, names)
        return self._checked

    def _read(self, config: HttpsConfig, names: tuple[str, ...]) -> PreparedCertificates:
        source, reader = config.certificates, self._current.reader
        if source == OFF:
            return PreparedCertificates(config, names, (), reader=reader)
        if isinstance(source, tuple):
            former = self._current.certificates if self._current.source == source else ()
            return _read_files(config, source, names, reader, self._data_dir, former)
        stamp, clients = _stamp(config), load_client_verification(config)
        try:
            # With ACME, this serves until the first issuance, and for local names afterward.
            own = internal_ca.issue_local(self._data_dir, names)
        except CertificateError as error:
            raise ConfigError(error.message, faults=(error.message,)) from error
        self.replaced_ca = internal_ca.find_replaced_ca(self._data_dir)
        return PreparedCertificates(config, names, (own,), clients, stamp, reader)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._poll_s)
            self._open_http3()
            await self._poll()

    async def _poll(self) -> None:
        """Reload changed files or renew the internal certificate, if either is due."""
        current, now = self._current, datetime.now(UTC)
        if current.config is None:
            return
        stamp = await asyncio.to_thread(_stamp, current.config)
        is_due = stamp not in (current.stamp, self._rejected_stamp)
        if not isinstance(current.source, tuple):
            is_due |= any(each.days_left(now) < LOCAL_DAYS_MIN for each in current.certificates)
        if not is_due:
            self._warning.check(self._describe_expiry)
            return
        try:
            prepared = await asyncio.to_thread(self._read, current.config, current.names)
            if self._current is not current:
                return  # A configuration reload happened meanwhile.
            self.install(prepared)
        except ConfigError as error:
            self._rejected_stamp = stamp
            self._set_error(error.message)
            return
        if not prepared.errors:
            names = [each.title for each in self.served]
            _log.info("certificates reloaded", extra={"names": names})

    def _set_error(self, error: str) -> None:
        if error and error != self._error:
            _log.warning(
                "certificate reload failed, keeping current certificates", extra={"reason": error}
            )
        self._error = error

    def _describe_expiry(self) -> Iterator[CertificateDocument]:
        """Yield the validity of the server certificates and of the client CA certificates."""
        yield from self.describe()["certificates"]
        client_cas = self._current.config and self._current.config.client_ca_file
        for file, (begin, end) in read_validity_periods([client_cas] if client_cas else []).items():
            expiry = describe_expiry(begin, end, datetime.now(UTC))
            yield {"from": str(file), "names": [], "remarks": [], **expiry}


def _without_superseded(certificates: Sequence[ServerCertificate]) -> list[ServerCertificate]:
    """Drop expired certificates whose names are covered by valid ones.

    With two key types for a name, a client would get its preferred type even if that has expired.
    """
    now = datetime.now(UTC)
    if all(each.not_after > now for each in certificates):
        return list(certificates)
    valid = {name for each in certificates if each.days_left(now) > 0 for name in each.served.names}
    return [
        each
        for each in certificates
        if each.days_left(now) > 0 or not valid or not valid.issuperset(each.served.names)
    ]


def _find_valid_names(certificates: Sequence[ServerCertificate], now: datetime) -> set[str]:
    valid = (each for each in certificates if each.days_left(now) > 0)
    return {name for each in valid for name in each.served.names}


def _stamp(config: HttpsConfig) -> _Stamp:
    """Return a fingerprint of the certificate files' metadata, to detect changes."""
    source, client_cas = config.certificates, config.client_ca_file
    files = list_files(source) if isinstance(source, tuple) else []
    stamps = []
    for file in files if client_cas is None else [*files, str(client_cas)]:
        if config_files.is_replaying:  # The next poll then reads the files on disk.
            stamps.append((file, 0, 0, 0))
            continue
        try:
            stat = os.stat(file)  # noqa: PTH116 (a `Path` for each file doubles the time)
        except OSError:
            continue
        # Use ctime, because a change of mode may have made the file readable.
        stamps.append((file, stat.st_ctime_ns, stat.st_ino, stat.st_size))
    return tuple(stamps)


# -- Client certificate authentication (mutual TLS).


def load_client_verification(config: HttpsConfig) -> ClientVerification | None:
    """Load the settings for verifying client certificates, or return None if that is disabled.

    Raises:
        ConfigError: The client CA file is unusable.
    """
    if config.client_certificates == OFF or config.client_ca_file is None:
        return None
    client_cas = _read_client_cas(config.client_ca_file)
    # Re-encode the CAs, so that nodes with the same ones accept each other's session tickets.
    text = b"".join(each.public_bytes(Encoding.PEM) for each in client_cas)
    return ClientVerification(text, is_required=config.client_certificates == REQUIRED)


def _read_client_cas(file: Path) -> list[x509.Certificate]:
    try:
        data = config_files.read(file, FILE_BYTES_MAX)
        found = x509.load_pem_x509_certificates(data)
    except OSError as error:
        raise _make_config_error(f"cannot read `{file}`: {error.strerror}") from error
    except ValueError as error:
        raise _make_config_error(
            f"no PEM certificate found in `{file}`: expected the certificate of the CA that signs "
            "your client certificates"
        ) from error
    now = datetime.now(UTC)
    if all(each.not_valid_after_utc < now for each in found):
        raise _make_config_error(
            f"every CA certificate in `{file}` has expired, so no client could connect: renew the "
            "CA"
        )
    return found


def _make_config_error(text: str) -> ConfigError:
    return ConfigError(text, faults=(text,))

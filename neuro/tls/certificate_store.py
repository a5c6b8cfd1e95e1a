"""The certificates that clients get: where they come from, when they change, how long they last.

Owns what the engine serves with, and looks after it while the node runs: files that change are read
again, the node's own certificate is renewed. What cannot be used changes nothing: the old
certificate serves on, and the log says why. Never asks an ACME server: `acme` does, and hands over
what it got.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.pki.ca import CertificateError
from neuro.cluster.pki.cert_renewal import find_lives
from neuro.cluster.service.cert_expiry import EndWarning, describe_life
from neuro.config.sections.https import ACME, OFF, REQUIRED, find_names
from neuro.engine.settings import ClientCheck
from neuro.errors import ConfigError
from neuro.tasks import keep_running
from neuro.tls import internal_ca
from neuro.tls.ocsp_stapling import Staples
from neuro.tls.pem import FILE_BYTES_MAX, list_files, read_certificates

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from neuro.config import Config
    from neuro.config.sections.https import HttpsConfig, Source
    from neuro.engine.settings import Certificate, TlsEngine
    from neuro.tls.pem import ServerCertificate

POLL_S: Final = 10.0
LOCAL_DAYS_MIN: Final = internal_ca.DAYS / 3
"""With less left, the node's own certificate is renewed."""
_log = logging.getLogger("neuro.server")
_Stamp = tuple[tuple[str, int, int, int], ...]


@dataclass(frozen=True, slots=True)
class Prepared:
    """Certificates that were read and found good, before anybody is served with them."""

    config: HttpsConfig | None  # None: before the first
    names: tuple[str, ...]
    certificates: tuple[ServerCertificate, ...]
    clients: ClientCheck | None = None
    stamp: _Stamp = ()

    @property
    def source(self) -> Source:
        """Where the certificates come from."""
        return OFF if self.config is None else self.config.certificates


def create_ca_early(config: Config) -> None:
    """Create the node's own CA if the configuration uses it. Call this before binding the edge.

    A script can then wait for the port and read the CA certificate at once. A failure is left to
    `CertificateKeeper.prepare`, which reports it.
    """
    source = config.https.certificates
    if source != OFF and not isinstance(source, tuple):
        with contextlib.suppress(CertificateError, OSError):
            internal_ca.ensure_local_ca(config.node.data_dir)


class CertificateKeeper:
    """The certificates of one node; `prepare` and `install`, then `start`, at the end `close`."""

    def __init__(self, engine: TlsEngine, data_dir: Path, *, poll_s: float = POLL_S) -> None:
        self._engine = engine
        self._data_dir = data_dir
        self._poll_s = poll_s
        self._current = self._checked = Prepared(None, (), ())
        self._acme: tuple[ServerCertificate, ...] = ()
        self._fault = ""  # why the newest files are not used
        self._refused: _Stamp = ()
        self._warning = EndWarning()
        self._staples = Staples()
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def served(self) -> tuple[ServerCertificate, ...]:
        """All that clients may get; the first one where no name fits."""
        acme = self._acme if self._current.source == ACME else ()
        return (*acme, *self._current.certificates)

    @property
    def has_acme(self) -> bool:
        """Whether an ACME server's certificates are among them, and all of these are valid."""
        now = datetime.now(UTC)
        return bool(self._acme) and all(each.days_left(now) > 0 for each in self._acme)

    async def prepare(self, config: Config) -> Prepared:
        """Reads and checks what a configuration names; nothing is served with it yet.

        Raises:
            ConfigError: it cannot be used, with the way out for each fault.
        """
        return await asyncio.to_thread(self._prepare, config)

    def install(self, prepared: Prepared) -> None:
        """Serves with it from the next handshake on.

        Raises:
            ConfigError: the engine refuses a certificate; the old ones are in force.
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
        self._fault, self._refused = "", ()
        for certificate in prepared.certificates:
            for remark in certificate.remarks:
                _log.warning("clients may reject certificate", extra={"reason": remark})

    def take_acme(self, certificates: Sequence[ServerCertificate]) -> None:
        """Serves with what the ACME server gave, before everything else."""
        before, self._acme = self._acme, tuple(certificates)
        try:
            self._serve()
        except ConfigError:
            self._acme = before
            raise

    def start(self) -> None:
        """Begins to look after them."""
        self._tasks = [
            keep_running(self._run, "certificate reload"),
            keep_running(self._ask_authorities, "OCSP stapling"),
        ]

    async def close(self) -> None:
        """Looks no more."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def describe(self) -> Mapping[str, Any]:
        """For the status document."""
        now = datetime.now(UTC)
        source = self._current.source
        return {
            "source": source if isinstance(source, str) else "files",
            "certificates": [
                {
                    "names": list(each.served.names),
                    "from": each.place,
                    **describe_life(each.not_before, each.not_after, now),
                    "remarks": list(each.remarks),
                }
                for each in self.served
            ],
            "error": self._fault or None,
        }

    def _serve(self) -> None:
        try:
            served = [self._add_staple(each.served) for each in _without_superseded(self.served)]
            self._engine.set_certificates(served, self._current.clients)
        except ValueError as error:
            text = f"cannot load a certificate into the edge engine: {error}"
            raise ConfigError(text, faults=(text,)) from error

    def _add_staple(self, certificate: Certificate) -> Certificate:
        staple = self._staples.find(certificate)
        return replace(certificate, staple=staple) if staple else certificate

    def _prepare(self, config: Config) -> Prepared:
        """Thousands of files take seconds: they are not read again while they are the same."""
        https, names = config.https, find_names(config.https.names, config.sites)
        if isinstance(https.certificates, tuple):
            stamp = _stamp(https)
            for known in (self._current, self._checked):
                if known.config == https and known.stamp == stamp:
                    return replace(known, names=names)
        self._checked = self._read(https, names)
        return self._checked

    def _read(self, config: HttpsConfig, names: tuple[str, ...]) -> Prepared:
        source = config.certificates
        if source == OFF:
            return Prepared(config, names, ())
        stamp = _stamp(config)
        clients = read_client_check(config)
        if isinstance(source, tuple):
            return Prepared(config, names, tuple(read_certificates(source)), clients, stamp)
        try:
            # Until the first one comes from an ACME server, and for this machine also afterwards.
            own = internal_ca.issue_local(self._data_dir, names)
        except CertificateError as error:
            raise ConfigError(error.message, faults=(error.message,)) from error
        return Prepared(config, names, (own,), clients, stamp)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._poll_s)
            await self._look()

    async def _ask_authorities(self) -> None:
        while True:
            if await self._staples.follow([each.served for each in self.served]):
                self._serve()
            await asyncio.sleep(self._poll_s)

    async def _look(self) -> None:
        """Once: whether something has to be read or issued again."""
        current, now = self._current, datetime.now(UTC)
        if current.config is None:
            return
        stamp = await asyncio.to_thread(_stamp, current.config)
        is_due = stamp not in (current.stamp, self._refused)
        if not isinstance(current.source, tuple):
            is_due |= any(each.days_left(now) < LOCAL_DAYS_MIN for each in current.certificates)
        if not is_due:
            self._warning.give(self._describe_ends)
            return
        try:
            prepared = await asyncio.to_thread(self._read, current.config, current.names)
            _refuse_older(current, prepared, now)
            if self._current is not current:
                return  # a reload came in between
            self.install(prepared)
        except ConfigError as error:
            # Key and certificate are two files: between their renewals they do not fit.
            self._refused = stamp
            if error.message != self._fault:
                _log.warning(
                    "certificate reload failed, keeping current certificates",
                    extra={"reason": error.message},
                )
            self._fault = error.message
            return
        _log.info("certificates reloaded", extra={"names": [each.title for each in self.served]})

    def _describe_ends(self) -> Iterator[Mapping[str, Any]]:
        """Of what clients are shown, and of the authorities that they are checked by."""
        yield from self.describe()["certificates"]
        authorities = self._current.config and self._current.config.client_ca_file
        for file, (begin, end) in find_lives([authorities] if authorities else []).items():
            yield {"from": str(file), **describe_life(begin, end, datetime.now(UTC))}


def _without_superseded(certificates: Sequence[ServerCertificate]) -> list[ServerCertificate]:
    """Without those that have expired and are not needed: of two kinds of key for a name a client
    gets the one that it likes, whatever the dates are."""
    now = datetime.now(UTC)
    if all(each.not_after > now for each in certificates):
        return list(certificates)
    valid = {name for each in certificates if each.days_left(now) > 0 for name in each.served.names}
    return [
        each
        for each in certificates
        if each.days_left(now) > 0 or not valid or not valid.issuperset(each.served.names)
    ]


def _refuse_older(old: Prepared, new: Prepared, now: datetime) -> None:
    """A name that had a valid certificate does not lose it to an expired one: a wrong file was
    copied.

    Raises:
        ConfigError: some name would.
    """
    lost = _find_valid_names(old, now) - _find_valid_names(new, now)
    for each in new.certificates:
        if lost.intersection(each.served.names):
            text = (
                f"the certificate in `{each.place}` expired on {each.not_after:%Y-%m-%d}: renew it"
            )
            raise ConfigError(text, faults=(text,))


def _find_valid_names(prepared: Prepared, now: datetime) -> set[str]:
    valid = (each for each in prepared.certificates if each.days_left(now) > 0)
    return {name for each in valid for name in each.served.names}


def _stamp(config: HttpsConfig) -> _Stamp:
    """Tells one content of the files from another."""
    source, authorities = config.certificates, config.client_ca_file
    files = list_files(source) if isinstance(source, tuple) else []
    stamps = []
    for file in files if authorities is None else [*files, authorities]:
        try:
            stat = file.stat()
        except OSError:
            continue
        # The time of the last change of mode counts, too: it may have become readable.
        stamps.append((str(file), stat.st_ctime_ns, stat.st_ino, stat.st_size))
    return tuple(stamps)


# -- Whose certificates clients have to show, from the operator's file.


def read_client_check(config: HttpsConfig) -> ClientCheck | None:
    """What the engine asks of clients; None: nothing.

    Raises:
        ConfigError: the authorities cannot be used, with the way out.
    """
    if config.client_certificates == OFF or config.client_ca_file is None:
        return None
    authorities = _read_authorities(config.client_ca_file)
    # Written anew, so that nodes with the same ones take each other's session tickets.
    text = b"".join(each.public_bytes(Encoding.PEM) for each in authorities)
    return ClientCheck(text, is_required=config.client_certificates == REQUIRED)


def _read_authorities(file: Path) -> list[x509.Certificate]:
    try:
        with file.open("rb") as stream:
            data = stream.read(FILE_BYTES_MAX)
        found = x509.load_pem_x509_certificates(data)
    except OSError as error:
        raise _refuse(f"cannot read `{file}`: {error.strerror}") from error
    except ValueError as error:
        raise _refuse(
            f"no PEM certificate found in `{file}`: expected the certificate of the CA that signs "
            "your client certificates"
        ) from error
    now = datetime.now(UTC)
    if all(each.not_valid_after_utc < now for each in found):
        raise _refuse(
            f"every CA certificate in `{file}` has expired, so no client could connect: renew the "
            "CA"
        )
    return found


def _refuse(text: str) -> ConfigError:
    return ConfigError(text, faults=(text,))

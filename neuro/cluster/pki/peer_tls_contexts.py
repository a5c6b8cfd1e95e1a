"""A node's cluster certificates: TLS contexts for peer traffic, and hot reloading of the files.

If new files cannot be loaded, the previous certificate stays in use.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.cluster.pki.cert_expiry import ExpiryWarner, describe_expiry
from neuro.cluster.pki.cert_renewal import read_validity_periods
from neuro.kvstore.mtls.certificates import CertificateError, TlsFiles, make_client_context, reload
from neuro.kvstore.mtls.trust_store import TrustStore, get_revocation_path
from neuro.util import file_status
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator, Callable, Sequence
    from pathlib import Path

    from neuro.config import Config
    from neuro.telemetry.schemas.status import CertificateFile

POLL_S = 10.0
RENEW_HINT: Final = "neurocache ctl ca renew ./ca"
MANAGED_RENEW_HINT: Final = (
    "renewal is automatic; search the log for `member certificate renewal failed`"
)
_log = logging.getLogger("neuro.server")
_Stamp = tuple[tuple[int, int, int], ...]


@dataclass(frozen=True, slots=True)
class ContentTls:
    """TLS settings for the peer port. The engine loads the files itself."""

    client: ssl.SSLContext
    trust: TrustStore
    files: TlsFiles

    @classmethod
    def make(cls, files: TlsFiles, is_member: Callable[[int], bool] | None = None) -> ContentTls:
        """Build the client context and the trust store from certificate files.

        Raises:
            CertificateError: A file cannot be loaded.
        """
        return cls(make_client_context(files), TrustStore(files, is_member), files)


def find_tls_files(config: Config) -> TlsFiles | None:
    """Return the paths of the node's cluster certificates, or None if not all are configured."""
    cluster = config.cluster
    files = (cluster.tls_ca_file, cluster.tls_certificate_file, cluster.tls_key_file)
    found: list[Path] = [file for file in files if file is not None]
    return TlsFiles(*found) if len(found) == len(files) else None


def watch_certificates(
    files: TlsFiles,
    contexts: Sequence[ssl.SSLContext],
    others: Sequence[Callable[[], None]] = (),
    fix: str = RENEW_HINT,
) -> CertificateWatch:
    """Return a service that reloads TLS certificates when their files change.

    Args:
        contexts: TLS contexts to load the new files into.
        others: Additional callbacks to run on each change.
        fix: Command that renews the certificates, shown in expiry warnings.
    """
    reloads: list[Callable[[], None]] = [partial(reload, context, files) for context in contexts]
    reloads += others
    return CertificateWatch(
        (files.ca, files.certificate, files.key),
        reloads,
        optional=(get_revocation_path(files.ca),),
        fix=fix,
    )


class CertificateWatch(Service):
    """Polls certificate files, runs reload callbacks when they change, and warns before expiry."""

    def __init__(
        self,
        files: Sequence[Path],
        reloads: Sequence[Callable[[], None]],
        poll_s: float = POLL_S,
        *,
        optional: Sequence[Path] = (),
        fix: str = "",
    ) -> None:
        """Create the watcher without starting it.

        Args:
            optional: Files that are watched but may be missing.
            fix: Command that renews the certificates, shown in expiry warnings.
        """
        self._files = files
        self._optional = optional
        self._reloads = reloads
        self._poll_s = poll_s
        self._fix = fix
        self._seen = self._stamp()
        self._validity_periods = read_validity_periods(files)
        self._warning = ExpiryWarner()  # Expiry would disconnect all nodes at once.
        self._last_error = ""  # Why the newest files could not be loaded.

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._run):
            yield

    def describe(self) -> list[CertificateFile]:
        """Return the expiry status of each certificate file, for the status document."""
        now = datetime.now(UTC)
        return [
            {"file": str(file), **describe_expiry(begin, end, now), "fix": self._fix}
            for file, (begin, end) in self._validity_periods.items()
        ]

    def reload_if_changed(self) -> None:
        """Reload the files now if they have changed, without waiting for the next poll."""
        stamp = self._stamp()
        if not stamp or stamp == self._seen:
            return
        is_reloaded = self._reload()
        if is_reloaded:
            self._seen = stamp
            self._validity_periods = read_validity_periods(self._files)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._poll_s)
            self.reload_if_changed()
            self._warning.check(self.describe)

    def _reload(self) -> bool:
        """Run the reload callbacks and return whether they succeeded.

        Failures are retried: key and certificate may be replaced separately, and a file may become
        readable without changing.
        """
        try:
            for callback in self._reloads:
                callback()
        except CertificateError as error:
            if error.message != self._last_error:
                _log.warning("cluster certificate reload failed", extra={"reason": error.message})
            self._last_error = error.message
            return False
        self._last_error = ""
        _log.info("cluster certificates reloaded")
        return True

    def _stamp(self) -> _Stamp:
        """Return a fingerprint of the files' metadata, or () if a required file is missing."""
        try:
            stats = [file.stat() for file in self._files]
            stats += [file.stat() for file in self._optional if file_status.exists(file)]
        except OSError:
            return ()
        return tuple((stat.st_mtime_ns, stat.st_ino, stat.st_size) for stat in stats)

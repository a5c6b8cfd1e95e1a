"""Automatic issuance and renewal of certificates through ACME.

Each name has its own certificate, so a name that no longer resolves does not block the others.
`acme_client` implements the protocol, and certificates are passed to a callback for serving.

In a cluster, the system table is shared: one node at a time holds a lock and orders, and all nodes
serve the result.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import re
import threading
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from neuro.cluster.metadata import owners
from neuro.config.option_declaration import HIDDEN
from neuro.config.sections.dns import is_in_zone
from neuro.errors import NeuroCacheError
from neuro.features.tls.acme_challenges import DNS_01, METHODS, AcmeFailed
from neuro.features.tls.certificate_cleanup import encode_host
from neuro.features.tls.dns_challenge import publish_record
from neuro.features.tls.pem import make_server_certificate
from neuro.util.backoff import Backoff
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
    from random import Random

    from neuro.cluster.system.table import SystemTable
    from neuro.config.sections.acme_dns import AcmeDnsConfig
    from neuro.config.sections.https import HttpsConfig
    from neuro.features.tls.acme_challenges import ChallengeResponse, ChallengeResponses
    from neuro.features.tls.acme_client import AcmeClient
    from neuro.features.tls.pem import ServerCertificate
    from neuro.features.tls.status import AcmeOrder

LOCK_TTL_S: Final = 600
"""TTL of the issuance lock, longer than any order. It is released when the order ends, or when the
holder's lease expires.
"""
_LOCK_RETRY_S: Final = 5.0
_RENEWAL_INFO_INTERVAL: Final = timedelta(hours=6)
"""Polling interval for ACME renewal information (RFC 9773 section 4.3.3)."""
_TABLE_RETRY_S: Final = 1.0
_TABLE_RETRY_S_MAX: Final = 8.0
_PUBLISH_TIMEOUT_S: Final = 30.0
_REASON_LENGTH_MAX: Final = 1_000
_log = logging.getLogger("neuro.server")
JITTER: Final = 0.02
"""Random delay of a renewal as a share of the validity, 1.8 of 90 days. Keeps nodes that were set
up together from renewing at once.
"""
_WAITS: Final = (
    timedelta(seconds=5),
    *(timedelta(minutes=minutes) for minutes in (15, 30, 60, 120, 240, 480, 720)),
)
"""Backoff after each consecutive failure, for at most 4 attempts per hour. The first retry is quick
because it uses another challenge type.
"""
_LIMITED_WAIT: Final = timedelta(hours=3)
"""Minimum backoff after a rate limit error: the window of the limit on new orders."""


@dataclass(slots=True)
class _NameState:
    """Certificate and retry state of one host name. Times are UTC."""

    served: ServerCertificate | None = None
    pem: bytes = field(default=b"", repr=False)  # The source of `served`.
    renew_at: datetime | None = None
    failure_count: int = 0
    not_before: datetime | None = None  # Earliest retry after a failure.
    reason: str = ""
    failure_record: bytes = b""  # Latest failure record shared through the cluster.


class AcmeIssuer(Service):
    """Background service that obtains and renews one ACME certificate per host name."""

    def __init__(
        self,
        config: HttpsConfig,
        names: Sequence[str],
        table: SystemTable,
        challenges: ChallengeResponses,
        deliver: Callable[[Sequence[ServerCertificate]], None],
        former: asyncio.Task[None] | None = None,
        zone: str | None = None,
        external_dns: AcmeDnsConfig | None = None,
    ) -> None:
        """Create an issuer for `names`.

        Args:
            deliver: Called with all certificates whenever one of them changes.
            former: Order that the previous issuer left in progress.
            zone: DNS zone that the cluster serves, whose names can use DNS-01.
            external_dns: The provider or hook for DNS-01 with all other names.
        """
        self._zone = zone
        self._external_dns = external_dns
        self._config = config
        self._table = table
        self._challenges = challenges
        self._deliver = deliver
        # Each server has accounts and certificates of its own.
        self._server_key = re.sub(r"[^A-Za-z0-9.-]", "-", urlsplit(config.acme_directory).netloc)
        self._names = {name: _NameState() for name in names}
        self._names_by_key = {encode_host(name): name for name in names}
        self._server: AcmeClient | None = None
        self._renewal_info_at = datetime.min.replace(tzinfo=UTC)
        self._random = random.Random()
        self._changed_event = asyncio.Event()
        self.order = former
        self._is_new = True
        self._is_undelivered = False
        self._is_active = False
        self._unstored: dict[str, bytes] = {}
        """The certificates that are served although the table has not accepted them yet."""

    async def _lifespan(self) -> AsyncIterator[None]:
        """Deliver the stored certificates, and order missing ones.

        Earlier failures are retried immediately, because a restart suggests that something was
        fixed. Issuance is rate limited, so the exit leaves a running `order` to the owner, which
        passes it to the next issuer or cancels it.
        """
        # Thousands of certificates take seconds to parse.
        await asyncio.to_thread(self._load_certificates, self._find_certificates(self._names))
        for name, state in self._names.items():
            state.failure_record = self._table.get(self._make_key(owners.ACME_FAILURES, name))
        with contextlib.ExitStack() as watches:
            for owner in (owners.CERTIFICATES, owners.ACME_FAILURES):
                watches.callback(self._table.watch(owner, self._on_table_change))
            self._load_stored(self._names)
            self._is_active = True
            try:
                async with run_tasks(self._run):
                    yield
            finally:
                self._is_active = False

    def describe(self) -> list[AcmeOrder]:
        """Return each name's certificate state, failures and next attempt, for status reports."""
        return [
            {
                "name": name,
                "has_certificate": state.served is not None,
                "failures": state.failure_count,
                "reason": state.reason or None,
                "next_try_at": _format(self._due_at(state)),
            }
            for name, state in self._names.items()
        ]

    # ------------------------------------------------------------------ stored state

    def _make_key(self, owner: owners.Owner, name: str) -> str:
        return f"{owner.prefix}{self._server_key}/{encode_host(name)}"

    def _on_table_change(self, keys: list[str]) -> None:
        names = (self._names_by_key.get(key.rpartition("/")[2]) for key in keys)
        self._load_stored([name for name in names if name is not None])

    def _load_stored(self, names: Collection[str]) -> None:
        """Load the certificates and failures of these host names, also those of other nodes."""
        for name in names:
            record = self._table.get(self._make_key(owners.ACME_FAILURES, name))
            self._adopt_failure(record, self._names[name])
        self._load_certificates(self._find_certificates(names))
        if self._is_undelivered:
            self._is_undelivered = False
            self._deliver([each.served for each in self._names.values() if each.served])
            self._changed_event.set()

    def _find_certificates(self, names: Collection[str]) -> dict[str, bytes]:
        stored = {
            name: self._table.get(self._make_key(owners.CERTIFICATES, name)) for name in names
        }
        return stored | self._unstored

    def _load_certificates(self, found: Mapping[str, bytes]) -> None:
        for name, pem in found.items():
            state = self._names[name]
            if pem in (b"", state.pem):
                continue
            try:
                served = _load(pem, name, urlsplit(self._config.acme_directory).hostname or "")
            except ValueError as error:  # Corrupt or edited: a new one will be ordered.
                reason = str(error).partition("\n")[0]
                _log.warning("stored certificate corrupt", extra={"host": name, "reason": reason})
                continue
            state.pem = pem
            if state.served is None or state.served.served != served.served:
                state.served, self._is_undelivered = served, True
                state.failure_count, state.not_before, state.reason = 0, None, ""
                state.renew_at = choose_renewal(
                    served.not_before, served.not_after, None, self._random
                )

    def _adopt_failure(self, failure_record: bytes, state: _NameState) -> None:
        """Adopt another node's backoff: the order would fail here too, and count toward limits."""
        if failure_record in (b"", state.failure_record):
            return
        state.failure_record = failure_record
        count, until_s, reason = failure_record.split(b" ", 2)
        if int(count) > state.failure_count:
            state.failure_count, state.reason = int(count), reason.decode()
            state.not_before = datetime.fromtimestamp(int(until_s), UTC)

    async def _publish_failure(self, name: str, state: _NameState) -> None:
        until_s = 0 if state.not_before is None else int(state.not_before.timestamp())
        reason = state.reason[:_REASON_LENGTH_MAX]
        state.failure_record = f"{state.failure_count} {until_s} {reason}".encode()
        with contextlib.suppress(OSError, NeuroCacheError):  # Sharing is best effort.
            await self._table.put(self._make_key(owners.ACME_FAILURES, name), state.failure_record)

    def _due_at(self, state: _NameState) -> datetime:
        due = datetime.min.replace(tzinfo=UTC) if state.renew_at is None else state.renew_at
        return due if state.not_before is None else max(due, state.not_before)

    # ------------------------------------------------------------------ ordering

    async def _run(self) -> None:
        if self.order is not None:
            await asyncio.wait([self.order])
        if self._is_new:
            # A joining node learns of earlier failures only now, and may have caused them by being
            # in DNS before it served. Reset the backoff.
            await self._table.wait_current()
            self._is_new = False
            for state in self._names.values():
                state.failure_count, state.not_before, state.reason = 0, None, ""
        while True:
            self._changed_event.clear()
            name, state = min(self._names.items(), key=lambda item: self._due_at(item[1]))
            now = datetime.now(UTC)
            wait = self._due_at(state) - now
            if wait > timedelta(0):
                await self._sleep(min(wait, _RENEWAL_INFO_INTERVAL).total_seconds())
                await self._poll_renewal_info()
            elif await self._acquire_lock():
                # Writes made before the lock are visible now, and another node may have ordered.
                self._load_stored([name])
                if self._due_at(state) <= now:
                    self.order = asyncio.create_task(self._order_certificate(name, state))
                    await asyncio.shield(self.order)
                else:
                    await self._release_lock()
            else:
                await self._sleep(_LOCK_RETRY_S)

    async def _acquire_lock(self) -> bool:
        """Try to take the issuance lock; False if it is held. Retries while there is no leader."""
        backoff = Backoff(_TABLE_RETRY_S, _TABLE_RETRY_S_MAX)
        while True:
            try:
                return await self._table.try_lock(LOCK_TTL_S)
            except (OSError, NeuroCacheError) as error:
                _log.debug("acme lock unavailable", extra={"reason": str(error)})
                await backoff.wait()

    async def _release_lock(self) -> None:
        with contextlib.suppress(OSError, NeuroCacheError):  # The lock expires anyway.
            await self._table.unlock()

    async def _sleep(self, seconds: float) -> None:
        """Sleep for `seconds`, or until a new certificate arrives."""
        try:
            async with asyncio.timeout(seconds):
                await self._changed_event.wait()
        except TimeoutError:
            pass

    async def _order_certificate(self, name: str, state: _NameState) -> None:
        is_own = is_in_zone(name, self._zone)
        external_dns = None if is_own else self._external_dns
        methods = (DNS_01, *METHODS) if is_own or external_dns else METHODS
        method = DNS_01 if name.startswith("*.") else methods[state.failure_count % len(methods)]
        _log.info("certificate requested", extra={"host": name, "method": method})
        try:
            server = await self._get_client()
            loop = asyncio.get_running_loop()

            def show(records: contextlib.ExitStack, challenge: ChallengeResponse) -> None:
                if challenge.is_in_dns and external_dns is not None:
                    value = challenge.text.decode()
                    records.enter_context(publish_record(external_dns, name, value))
                    return
                shown = asyncio.run_coroutine_threadsafe(self._challenges.show(challenge), loop)
                shown.result(_PUBLISH_TIMEOUT_S)

            def obtain() -> tuple[bytes, bytes]:
                with contextlib.ExitStack() as records:
                    return server.obtain(name, method, partial(show, records))

            chain, key = await _run_in_daemon_thread(obtain)
            await self._store_certificate(name, key + chain)
        except Exception as error:  # noqa: BLE001  (whatever it was, the server is left alone then)
            self._record_failure(name, state, error)
            if isinstance(error, AcmeFailed) and error.is_counted:
                await self._publish_failure(name, state)
        else:
            _log.info("certificate issued", extra={"host": name})
        finally:
            with contextlib.suppress(OSError, NeuroCacheError):  # The next order also clears.
                await self._challenges.clear()
            await self._release_lock()

    async def _store_certificate(self, name: str, pem: bytes) -> None:
        """Store a certificate, retrying until it succeeds, because issuance is rate limited.

        This node serves it meanwhile, because the previous one may expire while the disk is full.
        """
        backoff = Backoff(_TABLE_RETRY_S, _TABLE_RETRY_S_MAX)
        while True:
            try:
                await self._table.put(self._make_key(owners.CERTIFICATES, name), pem)
            except (OSError, NeuroCacheError) as error:
                _log.warning("storing certificate failed, retrying", extra={"reason": str(error)})
                if self._is_active:  # After a reload, another issuer decides what is served.
                    self._unstored[name] = pem
                    self._load_stored([name])
                await backoff.wait()
            else:
                self._unstored.pop(name, None)
                return

    def _record_failure(self, name: str, state: _NameState, error: Exception) -> None:
        state.failure_count += 1
        is_limited = isinstance(error, AcmeFailed) and error.is_limited
        wait = choose_backoff(state.failure_count, self._random, is_limited=is_limited)
        state.not_before = datetime.now(UTC) + wait
        # The status is public, and some CAs put an account's key into the URL of their directory.
        path = urlsplit(self._config.acme_directory).path.rstrip("/")
        state.reason = str(error).replace(path, f"/{HIDDEN}") if path else str(error)
        is_expected = isinstance(error, NeuroCacheError | OSError)
        _log.warning(
            "certificate issuance failed",
            extra={"host": name, "reason": str(error), "next_try_at": _format(state.not_before)},
            exc_info=None if is_expected else error,
        )

    async def _get_client(self) -> AcmeClient:
        """Return the ACME client, creating it and the persistent account key on first use."""
        if self._server is not None:
            return self._server
        store_key = owners.ACME_ACCOUNTS.prefix + self._server_key
        key = self._table.get(store_key)
        if not key:
            key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
            await self._table.put(store_key, key)
        config = self._config
        self._server = await _run_in_daemon_thread(partial(_make_client, config, key))
        _log.info(
            "acme account ready, terms accepted",
            extra={"server": config.acme_directory, "terms": self._server.terms},
        )
        return self._server

    async def _poll_renewal_info(self) -> None:
        """Update renewal times from the server's renewal information, as before a revocation."""
        now = datetime.now(UTC)
        if now - self._renewal_info_at < _RENEWAL_INFO_INTERVAL:
            return
        self._renewal_info_at = now
        for state in self._names.values():
            served = state.served
            if served is None:
                continue
            try:
                server = await self._get_client()
                suggested = await _run_in_daemon_thread(
                    partial(server.fetch_renewal_time, served.served.chain_pem)
                )
            except (AcmeFailed, OSError) as error:
                _log.info("acme renewal information unavailable", extra={"reason": str(error)})
                return
            if suggested is not None:
                state.renew_at = choose_renewal(
                    served.not_before, served.not_after, suggested, self._random
                )


def _make_client(config: HttpsConfig, account_key: bytes) -> AcmeClient:
    """Load the ACME libraries, which take about 6 MiB, and log in. Raises `AcmeFailed`."""
    try:
        from neuro.features.tls.acme_client import AcmeClient  # noqa: PLC0415
    # PyInstaller raises SystemExit if its archive is missing.
    except (ImportError, OSError, SystemExit) as error:
        raise AcmeFailed(f"cannot load the ACME client: {error}; restart the node") from error
    return AcmeClient(
        config.acme_directory,
        ca_file=config.acme_ca_file,
        account_key=account_key,
        email=config.email or "",
        binding_file=config.acme_eab_file,
    )


def _load(pem: bytes, name: str, server: str) -> ServerCertificate:
    key = serialization.load_pem_private_key(pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    chain = x509.load_pem_x509_certificates(pem)
    return make_server_certificate(chain, key, f"{server} for {name}")


def _format(time: datetime) -> str | None:
    return None if time.year == 1 else time.isoformat(timespec="seconds").replace("+00:00", "Z")


async def _run_in_daemon_thread[T](work: Callable[[], T]) -> T:
    """Run a long blocking call in a daemon thread, so that shutdown does not wait for it."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[T] = loop.create_future()

    def settle(result: T | None, error: BaseException | None) -> None:
        if done.cancelled():
            return
        if error is not None:
            done.set_exception(error)
        else:
            done.set_result(result)  # type: ignore[arg-type]  # T may be None

    def run() -> None:
        result: T | None = None
        failure: BaseException | None = None
        try:
            result = work()
        except BaseException as error:  # noqa: BLE001  (re-raised in the caller)
            failure = error
        if not loop.is_closed():
            loop.call_soon_threadsafe(settle, result, failure)

    threading.Thread(target=run, name="acme", daemon=True).start()
    return await done


# -- Renewal and retry schedule. Source: https://letsencrypt.org/docs/integration-guide/ (renew with
# a third of the validity left, spread over the day); https://letsencrypt.org/docs/rate-limits/ (5
# failed validations per name and hour).


def choose_renewal(
    not_before: datetime, not_after: datetime, suggested: datetime | None, random: Random
) -> datetime:
    """Return when to renew a certificate that is valid from `not_before` to `not_after`.

    `suggested` is the CA's recommended time (RFC 9773). It is capped at 90% of the validity, to
    leave time for retries. If it is None, the result is 2/3 of the validity plus random jitter.
    """
    lifetime = not_after - not_before
    latest = not_after - lifetime / 10
    if suggested is not None:
        return min(suggested, latest)
    return not_before + lifetime * (2 / 3 + random.uniform(0, JITTER))


def choose_backoff(failure_count: int, random: Random, *, is_limited: bool = False) -> timedelta:
    """Return the jittered backoff after `failure_count` (1 or more) consecutive failed orders.

    `is_limited` means that the last failure was a rate limit error.
    """
    wait = _WAITS[min(failure_count, len(_WAITS)) - 1]
    if is_limited:
        wait = max(wait, _LIMITED_WAIT)
    return wait * random.uniform(1, 1.25)

"""Certificates from an ACME server: asked for when there is none, renewed in time, kept.

Owns when which name is asked for, and one certificate for each, so that a name that has left the
DNS does not take the others along. Never speaks the protocol (`acme_server`), and serves nothing:
whoever wants the certificates is handed them.

In a group the vault is common: one node at a time asks, and all serve what it got.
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
from typing import TYPE_CHECKING, Any, Final, TypeVar
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from neuro.config.sections.dns import is_in_zone
from neuro.errors import NeuroCacheError
from neuro.tasks import keep_running
from neuro.tls.acme_client import DNS_01, METHODS, AcmeFailed, AcmeServer
from neuro.tls.pem import make_served

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from random import Random

    from neuro.cluster.secrets.local_store import Vault
    from neuro.config.sections.https import HttpsConfig
    from neuro.tls.acme_challenges import Proofs
    from neuro.tls.acme_client import Proof
    from neuro.tls.pem import ServerCertificate

TURN_S: Final = 600
"""Longer than any order takes; it ends with the order, or with the lease of a node that died."""
_TURN_WAIT_S: Final = 5.0
_LOOK_EVERY: Final = timedelta(hours=6)
"""How often the server is asked when it wants a renewal (RFC 9773 section 4.3.3)."""
_KEEP_AGAIN_S: Final = 5.0
_AGREE_AGAIN_S: Final = 1.0
_SHOW_S: Final = 30.0
_REASON_LENGTH_MAX: Final = 1_000
_log = logging.getLogger("neuro.server")
T = TypeVar("T")
JITTER: Final = 0.02
"""Of the lifetime: 1.8 days of 90. Many nodes made by one script do not renew in one minute."""
_WAITS: Final = (
    timedelta(seconds=5),
    *(timedelta(minutes=minutes) for minutes in (15, 30, 60, 120, 240, 480, 720)),
)
"""After one failure, two, ...: at most 4 within any hour. The second try comes soon, because it
proves the name in the other way."""
_LIMITED_WAIT: Final = timedelta(hours=3)
"""The window of the limits on new orders."""


@dataclass(slots=True)
class _Name:
    """What is known of one name. Times are UTC."""

    served: ServerCertificate | None = None
    pem: bytes = field(default=b"", repr=False)  # what that was read from
    renew_at: datetime | None = None
    failure_count: int = 0
    not_before: datetime | None = None  # the next try after a failure
    reason: str = ""
    told: bytes = b""  # the latest failure that the nodes of a group told each other


class AcmeKeeper:
    """One certificate for each name; `start`, then `close`."""

    def __init__(
        self,
        config: HttpsConfig,
        names: Sequence[str],
        vault: Vault,
        proofs: Proofs,
        deliver: Callable[[Sequence[ServerCertificate]], None],
        former: asyncio.Task[None] | None = None,
        zone: str | None = None,
    ) -> None:
        """`deliver` is given all certificates whenever one of them is another; `former` is the
        order that the keeper before this one left under way; the nodes answer for `zone`."""
        self._zone = zone
        self._config = config
        self._vault = vault
        self._proofs = proofs
        self._deliver = deliver
        # Each server has accounts and certificates of its own.
        self._place = re.sub(r"[^A-Za-z0-9.-]", "-", urlsplit(config.acme_directory).netloc)
        self._names = {name: _Name() for name in names}
        self._server: AcmeServer | None = None
        self._looked_at = datetime.min.replace(tzinfo=UTC)
        self._random = random.Random()
        self._news = asyncio.Event()
        self._leave: Callable[[], None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._order = former
        self._is_new = True
        self._is_undelivered = False

    async def read_ahead(self) -> None:
        """Before `start`, which then holds up the event loop no more: thousands take seconds."""
        await asyncio.to_thread(self._take_certificates, self._find_certificates())

    def start(self) -> None:
        """Hands over what is there already, and begins to ask: also where it was refused before,
        for whoever starts a node anew has changed something."""
        failures = self._find_failures()
        for name, state in self._names.items():
            state.told = failures.get(_name_file(name), b"")
        self._leave = self._vault.watch(self._note)
        self._note()
        self._task = keep_running(self._run, "ACME issuer")

    async def retire(self) -> asyncio.Task[None] | None:
        """Asks no more, and gives the order under way: certificates are rationed, and the vault
        takes this one whoever looks after its name by then."""
        if self._leave is not None:
            self._leave()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        return self._order

    async def close(self) -> None:
        """Asks no more; an order under way is given up."""
        order = await self.retire()
        if order is not None:
            order.cancel()
            await asyncio.gather(order, return_exceptions=True)

    def describe(self) -> list[dict[str, Any]]:
        """Each name that waits for something, for the status document."""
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

    # ------------------------------------------------------------------ what there is

    def _note(self) -> None:
        """Takes what the vault holds now, whoever got it."""
        failures = self._find_failures()
        for name, state in self._names.items():
            self._take_failure(failures.get(_name_file(name), b""), state)
        self._take_certificates(self._find_certificates())
        if self._is_undelivered:
            self._is_undelivered = False
            self._deliver([each.served for each in self._names.values() if each.served])
            self._news.set()

    def _find_certificates(self) -> dict[str, bytes]:
        prefix = f"certificate/{self._place}/"
        return {name.removeprefix(prefix): pem for name, pem in self._vault.items(prefix).items()}

    def _take_certificates(self, found: Mapping[str, bytes]) -> None:
        for name, state in self._names.items():
            pem = found.get(_name_file(name))
            if pem is None or pem == state.pem:
                continue
            try:
                served = _load(pem, name, self._config.acme_directory)
            except ValueError as error:  # the disk, or somebody's hand: another one is asked for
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

    def _find_failures(self) -> dict[str, bytes]:
        prefix = f"failure/{self._place}/"
        return {name.removeprefix(prefix): told for name, told in self._vault.items(prefix).items()}

    def _take_failure(self, told: bytes, state: _Name) -> None:
        """What another node was refused would be refused here, and the server counts it."""
        if told in (b"", state.told):
            return
        state.told = told
        count, until_s, reason = told.split(b" ", 2)
        if int(count) > state.failure_count:
            state.failure_count, state.reason = int(count), reason.decode()
            state.not_before = datetime.fromtimestamp(int(until_s), UTC)

    async def _tell_failure(self, name: str, state: _Name) -> None:
        until_s = 0 if state.not_before is None else int(state.not_before.timestamp())
        reason = state.reason[:_REASON_LENGTH_MAX]
        state.told = f"{state.failure_count} {until_s} {reason}".encode()
        with contextlib.suppress(OSError, NeuroCacheError):  # then each finds out by itself
            await self._vault.put(f"failure/{self._place}/{_name_file(name)}", state.told)

    def _due_at(self, state: _Name) -> datetime:
        due = datetime.min.replace(tzinfo=UTC) if state.renew_at is None else state.renew_at
        return due if state.not_before is None else max(due, state.not_before)

    # ------------------------------------------------------------------ asking

    async def _run(self) -> None:
        if self._order is not None:
            await asyncio.wait([self._order])
        if self._is_new:
            # A machine that joins hears of earlier failures only now, and may be their cause: its
            # address was in the DNS before it served.
            await self._vault.wait_current()
            self._is_new = False
            for state in self._names.values():
                state.failure_count, state.not_before, state.reason = 0, None, ""
        while True:
            self._news.clear()
            name, state = min(self._names.items(), key=lambda item: self._due_at(item[1]))
            now = datetime.now(UTC)
            wait = self._due_at(state) - now
            if wait > timedelta(0):
                await self._sleep(min(wait, _LOOK_EVERY).total_seconds())
                await self._look_for_wishes()
            elif await self._take_turn():
                # Whatever was put there before the turn is known now: another node may have asked.
                self._note()
                if self._due_at(state) <= now:
                    self._order = asyncio.create_task(self._ask(name, state))
                    await asyncio.shield(self._order)
                else:
                    await self._end_turn()
            else:
                await self._sleep(_TURN_WAIT_S)

    async def _take_turn(self) -> bool:
        """Whether this node may ask now; a group that begins has to have a leader first."""
        while True:
            try:
                return await self._vault.take_turn(TURN_S)
            except (OSError, NeuroCacheError) as error:
                _log.debug("acme lock unavailable", extra={"reason": str(error)})
                await asyncio.sleep(_AGREE_AGAIN_S)

    async def _end_turn(self) -> None:
        with contextlib.suppress(OSError, NeuroCacheError):  # then it ends by itself
            await self._vault.end_turn()

    async def _sleep(self, seconds: float) -> None:
        """Until then, or until the vault holds something new."""
        try:
            async with asyncio.timeout(seconds):
                await self._news.wait()
        except TimeoutError:
            pass

    async def _ask(self, name: str, state: _Name) -> None:
        methods = (DNS_01, *METHODS) if is_in_zone(name, self._zone) else METHODS
        method = DNS_01 if name.startswith("*.") else methods[state.failure_count % len(methods)]
        _log.info("certificate requested", extra={"host": name, "method": method})
        try:
            server = await self._find_server()
            loop = asyncio.get_running_loop()

            def show(proof: Proof) -> None:
                shown = asyncio.run_coroutine_threadsafe(self._proofs.show(proof), loop)
                shown.result(_SHOW_S)

            chain, key = await _run_aside(partial(server.obtain, name, method, show))
            await self._keep(f"certificate/{self._place}/{_name_file(name)}", key + chain)
        except Exception as error:  # noqa: BLE001  (whatever it was, the server is left alone then)
            self._note_failure(name, state, error)
            if isinstance(error, AcmeFailed) and error.is_counted:
                await self._tell_failure(name, state)
        else:
            _log.info("certificate issued", extra={"host": name})
        finally:
            with contextlib.suppress(OSError, NeuroCacheError):  # the next order clears, too
                await self._proofs.clear()
            await self._end_turn()

    async def _keep(self, place: str, value: bytes) -> None:
        """Certificates are rationed: one that was issued is not lost for want of a quorum."""
        while True:
            try:
                await self._vault.put(place, value)
            except (OSError, NeuroCacheError) as error:
                _log.warning("storing certificate failed, retrying", extra={"reason": str(error)})
                await asyncio.sleep(_KEEP_AGAIN_S)
            else:
                return

    def _note_failure(self, name: str, state: _Name, error: Exception) -> None:
        state.failure_count += 1
        is_limited = isinstance(error, AcmeFailed) and error.is_limited
        wait = choose_wait(state.failure_count, self._random, is_limited=is_limited)
        state.not_before = datetime.now(UTC) + wait
        state.reason = str(error)
        is_expected = isinstance(error, NeuroCacheError | OSError)
        _log.warning(
            "certificate issuance failed",
            extra={"host": name, "reason": str(error), "next_try_at": _format(state.not_before)},
            exc_info=None if is_expected else error,
        )

    async def _find_server(self) -> AcmeServer:
        """The server with our account; the account's key is made once and kept."""
        if self._server is not None:
            return self._server
        place = f"account/{self._place}"
        key = self._vault.items(place).get(place)
        if key is None:
            key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
            await self._vault.put(place, key)
        config = self._config
        self._server = await _run_aside(
            partial(
                AcmeServer,
                config.acme_directory,
                ca_file=config.acme_ca_file,
                account_key=key,
                email=config.email or "",
                binding_file=config.acme_eab_file,
            )
        )
        _log.info(
            "acme account ready, terms accepted",
            extra={"server": config.acme_directory, "terms": self._server.terms},
        )
        return self._server

    async def _look_for_wishes(self) -> None:
        """Asks when the server wants its certificates renewed: it may have to revoke them."""
        now = datetime.now(UTC)
        if now - self._looked_at < _LOOK_EVERY:
            return
        self._looked_at = now
        for state in self._names.values():
            served = state.served
            if served is None:
                continue
            try:
                server = await self._find_server()
                wish = await _run_aside(partial(server.find_renewal, served.served.chain_pem))
            except (AcmeFailed, OSError) as error:
                _log.info("acme renewal information unavailable", extra={"reason": str(error)})
                return
            if wish is not None:
                state.renew_at = choose_renewal(
                    served.not_before, served.not_after, wish, self._random
                )


def _name_file(name: str) -> str:
    """In the vault; no authority signs a name with `_`."""
    return name.replace("*", "_")


def _load(pem: bytes, name: str, directory: str) -> ServerCertificate:
    key = serialization.load_pem_private_key(pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    chain = x509.load_pem_x509_certificates(pem)
    return make_served(chain, key, f"{directory} for {name}")


def _format(time: datetime) -> str | None:
    return None if time.year == 1 else time.isoformat(timespec="seconds").replace("+00:00", "Z")


async def _run_aside(work: Callable[[], T]) -> T:
    """Runs what blocks for minutes in a thread that a stopping node need not wait for."""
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
        except BaseException as error:  # noqa: BLE001  (it belongs to whoever waits)
            failure = error
        if not loop.is_closed():
            loop.call_soon_threadsafe(settle, result, failure)

    threading.Thread(target=run, name="acme", daemon=True).start()
    return await done


# -- When to ask an ACME server, and when to leave it alone. Source:
# https://letsencrypt.org/docs/integration-guide/ (renew with a third of the lifetime left, spread
# over the day); https://letsencrypt.org/docs/rate-limits/ (5 failed proofs a name and hour).


def choose_renewal(
    not_before: datetime, not_after: datetime, wished: datetime | None, random: Random
) -> datetime:
    """The time to renew a certificate: the server's wish, else at two thirds of its lifetime.

    A wish for later than a tenth before the end is not heard: there must be time for failures.
    """
    lifetime = not_after - not_before
    latest = not_after - lifetime / 10
    if wished is not None:
        return min(wished, latest)
    return not_before + lifetime * (2 / 3 + random.uniform(0, JITTER))


def choose_wait(failure_count: int, random: Random, *, is_limited: bool = False) -> timedelta:
    """How long to leave the server alone after so many failures in a row, from 1 on."""
    wait = _WAITS[min(failure_count, len(_WAITS)) - 1]
    if is_limited:
        wait = max(wait, _LIMITED_WAIT)
    return wait * random.uniform(1, 1.25)

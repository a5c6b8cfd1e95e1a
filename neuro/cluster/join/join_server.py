"""Join server: issues join tokens, signs certificates and, on the leader, adds members.

The CA key is stored in the replicated log. A joining host chooses its key and address; the cluster
chooses the ID and names in its certificate. The host becomes a member only once it listens,
so an abandoned join leaves no member behind, and until then its certificate gives no access to the
KV store (`TrustStore.is_member`). An unauthorized request costs three signature operations and
writes nothing.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import ipaddress
import logging
import time
from typing import TYPE_CHECKING, Any, Final, TypeVar

from cryptography import x509

from neuro.cluster.join.join_protocol import encode_response
from neuro.cluster.join.join_token import REISSUE_HINT, JoinError, hash_ca
from neuro.cluster.join.managed_ca import encode_pem
from neuro.cluster.join.token_registry import (
    TTL_S,
    TTL_S_MAX,
    TokenRecord,
    TokenRegistry,
    plan_changes,
)
from neuro.cluster.pki import ca
from neuro.cluster.pki.cert_renewal import reissue
from neuro.cluster.pki.key_list import describe_certificate
from neuro.errors import NeuroCacheError, UnitError
from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.mtls.certificates import CertificateError, read_identity
from neuro.kvstore.mtls.trust_store import has_signed
from neuro.kvstore.replica.interfaces import format_member_address, split_member_address
from neuro.kvstore.server.handlers import parse_number
from neuro.util.deadlines import scale_deadline
from neuro.util.tasks import Watcher
from neuro.util.units import parse_address

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from neuro.cluster.join.join_protocol import JoinRequest
    from neuro.cluster.join.managed_ca import CaState, ManagedCa
    from neuro.cluster.system.cluster_table import ClusterTable
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.server.extensions import ChangeGuard, Message
    from neuro.raft import Configuration

TOKENS_ENTRY: Final = "join/tokens"
MEMBER_DAYS: Final = 90
POLL_S: Final = 0.5
_REACH_S: Final = scale_deadline(2.0)
_ADDRESS_LENGTH_MAX: Final = 260
_NAME_LENGTH: Final = 64
_NOT_A_MEMBER: Final = "this host is not a member of the cluster"
_log = logging.getLogger("neuro.cluster")
ResultT = TypeVar("ResultT")


class JoinServer:
    """Server that lets new hosts join the cluster with a token."""

    def __init__(
        self,
        driver: Driver[Any],
        table: ClusterTable,
        trust: TrustStore,
        managed_ca: ManagedCa,
        options: Mapping[str, str],
        guard_change: ChangeGuard,
    ) -> None:
        """`options` are the settings that all members must share."""
        self._ca = managed_ca
        self._driver = driver
        self._table = table
        self._trust = trust
        self._options = options
        self._guard_change = guard_change
        # The last logged reason why each node is not a member yet.
        self._logged_reasons: dict[int, str] = {}

    # ------------------------------------------------------------- operators

    async def create_token(self, message: Message, _timeout_ms: int) -> Message:
        """Register a new join token under its public key (`join_token_create`).

        Returns:
            The address at which to join (`endpoint`), the hash of the CA's public key (`ca_hash`)
            and the token's Unix expiry time (`expires_at_s`).
        """
        name = message.get("token_id")
        ttl_s = parse_number(message, "ttl_s", TTL_S)
        if not isinstance(name, str) or len(name) != _NAME_LENGTH or not name.isascii():
            raise InvalidRequest(
                f"invalid `token_id`: expected an Ed25519 public key as {_NAME_LENGTH} "
                "hexadecimal digits"
            )
        if not 1 <= ttl_s <= TTL_S_MAX:
            raise InvalidRequest(
                f"invalid join token lifetime {ttl_s} s: expected 1 s to {TTL_S_MAX // 86400} days"
            )
        await self._ca.import_ca()
        ca_hash = hash_ca(self._ca.require().certificate)
        now_s = int(time.time())
        wanted = TokenRecord(now_s + ttl_s, parse_number(message, "replaces"))
        try:
            made = await self._change(
                lambda all_: all_.add(name, wanted, self._configuration, now_s)
            )
        except JoinError as error:
            raise InvalidRequest(f"{error.message}; {error.hint}") from error
        return {
            "endpoint": split_member_address(self._driver.address_of(self._driver.node.id))[1],
            "ca_hash": ca_hash.hex(),
            "expires_at_s": made.expires_at_s,
        }

    async def revoke_tokens(self, _message: Message, _timeout_ms: int) -> Message:
        """Revoke all join tokens whose host is not a member yet (`join_token_revoke`)."""
        return {"revoked": await self._change(lambda all_: all_.revoke_unused(self._configuration))}

    async def revoke_unredeemed_tokens(self) -> None:
        """Revoke the join tokens that no host has redeemed. A host that is joining continues."""
        await self._change(lambda all_: all_.revoke_unredeemed())

    def list_abandoned_ids(self) -> set[int]:
        """Return the node IDs assigned to hosts that never joined and no longer can."""
        return self._read().list_abandoned_ids(self._configuration)

    # ------------------------------------------------------------- joining hosts

    async def respond(self, line: bytes, request: JoinRequest, host: str) -> bytes:
        """Return the signed response to the request `line` from `host`; empty without a CA."""
        state = self._ca.find()
        if state is None:
            return b""
        try:
            fields = await self._handle(request, host, state)
        except JoinError as error:
            fields = {"error": error.message, "hint": error.hint}
        except NeuroCacheError as error:
            text = f"the cluster cannot process the join request now: {error.message}"
            fields = {"error": text, "hint": "try again when a quorum of its members is running"}
        if state.key_list.rotation_count:
            fields["ca_chain"] = state.key_list.ca_chain
        return encode_response(line, fields, state.certificate, state.key)

    async def _handle(self, request: JoinRequest, host: str, state: CaState) -> dict[str, Any]:
        op = request.fields.get("op")
        if op == "renew":
            return {"certificate": encode_pem(self._renew(request, state))}
        if op == "register":
            return await self._register(request, state)
        if op == "removed":
            is_removed = request.fields.get("node") in self._configuration.removed
            return {"removed": is_removed and not self._driver.node.is_change_pending}
        now_s = int(time.time())
        # Check the local replica first, so a request without a valid token causes no Raft traffic.
        found = self._read().find(request.token_id, request.key_name, self._configuration, now_s)
        if op == "inspect":
            return {"observed_host": host}
        if op != "redeem":
            raise JoinError(
                f"this member does not support the join operation {op!r:.40}",
                hint="upgrade that member",
            )
        taken = await self._redeem(request, now_s)
        if not found.key:
            details = {"member": taken.node, "address": taken.address, "from": host}
            _log.warning("join token redeemed", extra=details)
        return self._describe_admission(state, request, taken)

    async def _redeem(self, request: JoinRequest, now_s: int) -> TokenRecord:
        address = self._read_address(request)
        return await self._change(
            lambda all_: all_.redeem(
                request.token_id, request.key_name, address, self._configuration, now_s
            )
        )

    def _describe_admission(
        self, state: CaState, request: JoinRequest, taken: TokenRecord
    ) -> dict[str, Any]:
        """Return the response to a redeemed token, with a newly signed certificate."""
        certificate = self._sign(state, taken.node, request, taken.address)
        members = {node: self._driver.address_of(node) for node in self._configuration.members()}
        members.pop(taken.replaces, None)
        members[taken.node] = taken.address
        return {
            "node": taken.node,
            "replaces": taken.replaces,
            "certificate": encode_pem(certificate),
            "members": sorted(members.items()),
            "options": dict(self._options),
        }

    def _read_address(self, request: JoinRequest) -> str:
        """Validate and return the Raft and client addresses that the joining host advertises."""
        own = split_member_address(self._driver.address_of(self._driver.node.id))[0]
        try:
            raft = parse_address(str(request.fields.get("raft")))
            client = parse_address(str(request.fields.get("client")))
        except UnitError as error:
            raise JoinError(
                error.message, hint="set this host's address with `--address HOST`"
            ) from error
        is_nowhere = False
        with contextlib.suppress(ValueError):  # The host is a DNS name.
            is_nowhere = ipaddress.ip_address(raft.host).is_unspecified
        is_hidden = raft.is_loopback and not parse_address(own).is_loopback
        is_consistent = raft.host == client.host and 0 not in (raft.port, client.port)
        if is_nowhere or is_hidden or not is_consistent or len(str(raft)) > _ADDRESS_LENGTH_MAX:
            raise JoinError(
                "other members could not reach this host at the address that it advertises",
                hint="set a reachable address with `--address HOST`",
            )
        return format_member_address(str(raft), str(client))

    def _renew(self, request: JoinRequest, state: CaState) -> x509.Certificate:
        """Reissue a member's certificate, even an expired one: the host may have been off."""
        der, old, node = self._read_member(request)
        try:
            self._trust.check(der)
        except CertificateError as error:
            raise JoinError(_NOT_A_MEMBER, hint=REISSUE_HINT) from error
        if has_signed(state.certificate, old):
            return reissue(old, state.certificate, state.key, MEMBER_DAYS)
        # The key list vouches for the ID. No other field of `old` is verified.
        return self._sign(state, node, request, self._driver.address_of(node))

    async def _register(self, request: JoinRequest, state: CaState) -> dict[str, Any]:
        """List the key of a member that has none listed, if the current CA signed it."""
        der, certificate, node = self._read_member(request)
        if not has_signed(state.certificate, certificate):
            raise JoinError(_NOT_A_MEMBER, hint=REISSUE_HINT)
        urn, key = describe_certificate(der)
        listed = state.key_list.keys.get(urn)
        if listed in (None, key):
            is_listed = await self._ca.add_key(urn, key)
            if is_listed:
                return {}
        hint = f"neurocache ctl members replace {node}"
        raise JoinError(f"the cluster lists another key for node {node}", hint=hint)

    def _read_member(self, request: JoinRequest) -> tuple[bytes, x509.Certificate, int]:
        """Return the request's unverified certificate, as DER and parsed, and its member ID.

        Raises:
            JoinError: It does not name a member, or the sender does not hold its key.
        """
        with contextlib.suppress(ValueError, x509.InvalidVersion, CertificateError):
            der = base64.b64decode(str(request.fields.get("certificate")))
            certificate = x509.load_der_x509_certificate(der)
            node = read_identity(der).node
            if node in self._configuration.members() and certificate.public_key() == request.key:
                return der, certificate, node
        raise JoinError(_NOT_A_MEMBER, hint=REISSUE_HINT)

    def _sign(
        self, state: CaState, node: int, request: JoinRequest, address: str
    ) -> x509.Certificate:
        hosts = [parse_address(each).host for each in address.split()]
        return ca.sign_node(state.certificate, state.key, node, request.key, hosts, MEMBER_DAYS)

    # ------------------------------------------------------------- the leader

    async def run_admission_loop(self) -> None:
        """While leader, apply the membership changes for redeemed tokens. Runs until canceled."""
        node = self._driver.node
        is_busy = False
        watcher = Watcher(self._driver.member_changes, POLL_S)
        while True:
            await watcher.wait(is_busy=is_busy)
            is_busy = node.is_change_pending
            if node.leader == node.id:
                try:
                    await self.update_keys()
                except NeuroCacheError:  # The next tick or leader retries.
                    is_busy = True
                tokens = self._read().known.values()
                now_s = int(time.time())
                if any(plan_changes(each, self._configuration, now_s) for each in tokens):
                    is_busy = True
                await asyncio.gather(*map(self._admit, tokens))
                await self._delete_expired()

    async def update_keys(self) -> None:
        """Make the key list match the members and the hosts that are joining."""
        await self._ca.update_node_keys(self._read)

    async def _delete_expired(self) -> None:
        """Expire tokens through the log, so a lagging member does not reject joined hosts."""
        now_s = int(time.time())
        if self._read().delete_expired(now_s):
            with contextlib.suppress(NeuroCacheError):  # The next poll or the next leader retries.
                await self._change(lambda all_: all_.delete_expired(now_s))

    async def _admit(self, token: TokenRecord) -> None:
        node = token.node
        if not plan_changes(token, self._configuration, int(time.time())):
            return
        try:
            if node not in self._configuration.members():
                await _reach(split_member_address(token.address)[1])
            changes = plan_changes(token, self._configuration, int(time.time()))
            if changes and token in self._read().known.values():
                async with self._guard_change(changes):
                    if token not in self._read().known.values():
                        return  # It was revoked while the uploads were moved.
                    await self._driver.change_members(changes)
                done = [f"{change.kind.name.lower()} {change.node}" for change in changes]
                _log.warning(
                    "cluster membership changed", extra={"by": "join token", "changes": done}
                )
        except (OSError, NeuroCacheError) as error:
            reason = str(error) or f"no response from `{token.address}`"
            if self._logged_reasons.get(node) != reason:
                _log.info("joining node not added yet", extra={"member": node, "reason": reason})
            self._logged_reasons[node] = reason

    # ------------------------------------------------------------- the log

    @property
    def _configuration(self) -> Configuration:
        return self._driver.node.configuration

    def _read(self) -> TokenRegistry:
        return TokenRegistry.from_bytes(self._table.find(TOKENS_ENTRY)[1])

    async def _change(self, change: Callable[[TokenRegistry], ResultT]) -> ResultT:
        """Apply `change` to the token registry with compare-and-swap, retrying on conflict."""
        while True:
            await self._driver.read_barrier()
            revision, before = self._table.find(TOKENS_ENTRY)
            registry = TokenRegistry.from_bytes(before)
            result = change(registry)
            after = registry.to_bytes()
            if after == before or await self._table.swap(TOKENS_ENTRY, after, revision):
                return result


async def _reach(address: str) -> None:
    async with asyncio.timeout(_REACH_S):
        _, writer = await asyncio.open_connection(*parse_address(address))
    writer.close()

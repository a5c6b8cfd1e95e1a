"""The managed CA in the replicated log: its key, its list of accepted keys, and its rotation.

The CA key, the CA certificate and the key list are one secret, so one compare-and-swap changes them
together. The list follows the two PEM blocks.
"""

from __future__ import annotations

import functools
import logging
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from neuro.cluster.join.join_protocol import parse_key_name
from neuro.cluster.join.join_token import hash_ca
from neuro.cluster.pki import ca
from neuro.cluster.pki.cert_renewal import reissue
from neuro.cluster.pki.key_list import (
    KeyList,
    ListedKey,
    get_key_list,
    hash_public_key,
    make_node_urn,
)
from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import Identity, IdentityKind, make_client_identity
from neuro.util import file_status
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from neuro.cluster.join.token_registry import TokenRecord, TokenRegistry
    from neuro.cluster.system.cluster_table import ClusterTable
    from neuro.kvstore.driver.raft_driver import Driver
    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.server.extensions import Message

CA_ENTRY: Final = "join/ca"
CLIENT_COUNT_MAX: Final = 64
"""Listed client keys. With those of the members, the list always fits in one secret."""
_CLIENT_PREFIX: Final = Identity(IdentityKind.CLIENT, "").urn
_PEM_END: Final = b"-----END CERTIFICATE-----\n"
_log = logging.getLogger("neuro.cluster")


@dataclass(frozen=True, slots=True)
class CaState:
    """The CA as stored in the log."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    key_list: KeyList

    def to_bytes(self) -> bytes:
        """Encode the state as the value of `CA_ENTRY`."""
        pem = ca.encode_key(self.key) + self.certificate.public_bytes(serialization.Encoding.PEM)
        return pem + self.key_list.sign(self.key).encoded


class ManagedCa:
    """Reads and changes the cluster's CA on a member. Changes may raise `ReplicaError`."""

    def __init__(
        self, driver: Driver[Any], table: ClusterTable, trust: TrustStore, directory: Path
    ) -> None:
        """`directory` contains `ca.pem` and, on the first member, `ca.key`."""
        self._driver = driver
        self._table = table
        self._trust = trust
        self._directory = directory

    def find(self) -> CaState | None:
        """Return the CA in the local replica, or None if no member has imported one."""
        data = self._table.find(CA_ENTRY)[1]
        return _decode(data, datetime.now(UTC).year) if data else None

    def find_key_list(self) -> KeyList | None:
        """Return the key list in the local replica, or None if no member has imported a CA."""
        state = self.find()
        return state.key_list if state is not None else None

    def require(self) -> CaState:
        """Return the CA in the local replica, or raise `InvalidRequest` if there is none."""
        state = self.find()
        if state is None:
            raise InvalidRequest(
                "the cluster has no CA key: start one member with `ca.key` in the same directory "
                "as its `ca.pem`"
            )
        return state

    async def import_ca(self) -> None:
        """Store this host's CA key and the first key list, if the cluster has no CA.

        Raises:
            CertificateError: The CA files cannot be read.
        """
        await self._driver.read_barrier()
        if self.find() is None and file_status.exists(self._directory / "ca.key"):
            certificate, key = ca.read_ca(self._directory)
            first = self._make_first_list(certificate)
            first = replace(first, serial=self._get_highest_serial(first) + 1)
            await self._table.create(CA_ENTRY, CaState(certificate, key, first).to_bytes())

    def update_key_file(self) -> None:
        """Keep the first member's `ca.key` current, so that it can import the CA after a lost log.

        Raises:
            CertificateError, OSError: The file cannot be read or written.
        """
        file = self._directory / "ca.key"
        state = self.find()
        if state is None or state.key_list != get_key_list(self._trust):
            return
        if not file_status.exists(file) or ca.read_key(file).public_key() == state.key.public_key():
            return
        original = file.with_name("ca.key.original")
        if not file_status.exists(original):  # It may be the operator's only copy.
            original.hardlink_to(file)
        replace_file(file, ca.encode_key(state.key), mode=0o600)

    async def add_key(self, urn: str, key: ListedKey) -> bool:
        """List `key` unless the identity already has a key. Return whether `key` is listed."""
        after = await self._change(lambda old: replace(old, keys={urn: key, **old.keys}))
        return after.keys[urn] == key

    async def update_node_keys(self, read_tokens: Callable[[], TokenRegistry]) -> None:
        """List the keys of joining hosts, and drop those of nodes that are gone. Leader only."""
        node = self._driver.node

        def update(old: KeyList) -> KeyList:
            if node.leader != node.id or node.is_change_pending:
                return old  # An uncommitted removal may still be undone.
            removed = node.configuration.removed
            joining = {
                make_node_urn(token.node): _describe_joiner(token)
                for token in read_tokens().known.values()
                if token.node and token.node not in removed
            }
            kept = {*joining, *map(make_node_urn, node.configuration.members())}
            keys = {u: key for u, key in old.keys.items() if u in kept or _is_client(u)}
            return replace(old, keys=joining | keys)

        stored = self.find_key_list()
        if stored is None:
            return
        # After `force-new`, this member may have received a list that its log lacks.
        own = get_key_list(self._trust)
        is_log_behind = own is not None and own.serial > stored.serial
        if update(stored) != stored or is_log_behind:
            await self._change(update)

    # ------------------------------------------------------------- rotation

    def is_rotation_due(self) -> bool:
        """Whether a removed member holds the current CA key."""
        key_list = self.find_key_list()
        if key_list is None:
            return False
        return not set(self._driver.node.configuration.removed).issubset(key_list.removed)

    def list_unprepared_members(self) -> list[int]:
        """Return the members that a rotation would lock out, because their key is not listed."""
        key_list = self.require().key_list
        return [
            node
            for node in sorted(self._driver.node.configuration.members())
            if key_list.find_node(node) is None
        ]

    async def rotate(self, removed: tuple[int, ...]) -> None:
        """Replace the CA and drop all client keys.

        Args:
            removed: The removed members, whose keys the caller has already dropped.
        """
        # Two entries: every member closes all other connections before it receives the new key.
        await self._change(
            lambda old: replace(
                old,
                keys={urn: key for urn, key in old.keys.items() if not _is_client(urn)},
                is_enforced=True,
            )
        )
        after = await self._change(lambda old: replace(old, removed=removed), replaces_ca=True)
        _log.warning("cluster CA rotated", extra={"rotations": after.rotation_count})

    # ------------------------------------------------------------- clients

    async def issue_client(self, message: Message, _timeout_ms: int) -> Message:
        """Sign and list a client's public key, replacing any key of the same name."""
        try:
            role = ClientRole(str(message.get("role")))
            key = parse_key_name(message.get("public_key"))
        except (ValueError, TypeError) as error:
            raise InvalidRequest(f"invalid `role` or `public_key`: {error}") from error
        identity = make_client_identity(str(message.get("name")))

        def add(old: KeyList) -> KeyList:
            keys = {**old.keys, identity.urn: ListedKey(hash_public_key(key), role.value)}
            clients = [urn for urn in keys if _is_client(urn)]
            if len(clients) > CLIENT_COUNT_MAX:
                raise InvalidRequest(
                    f"too many client certificates: the limit is {CLIENT_COUNT_MAX}; revoke one "
                    "with `neurocache ctl ca revoke --client NAME`"
                )
            return replace(old, keys=keys)

        await self.import_ca()
        await self._change(add)
        state = self.require()
        issued = ca.sign_client(state.certificate, state.key, identity, key, role)
        return {"certificate": encode_pem(issued), "ca": encode_pem(state.certificate)}

    async def revoke_client(self, message: Message, _timeout_ms: int) -> Message:
        """Drop a client's key from the list."""
        name = str(message.get("name"))
        urn = make_client_identity(name).urn

        def drop(old: KeyList) -> KeyList:
            if not old.is_enforced:
                raise InvalidRequest(
                    "this cluster still accepts every client certificate that its CA signed; "
                    "`neurocache ctl ca rotate` revokes them all"
                )
            if urn not in old.keys:
                known = ", ".join(list_clients(old)) or "none"
                raise InvalidRequest(f"unknown client `{name}`; the listed clients are: {known}")
            return replace(old, keys={u: key for u, key in old.keys.items() if u != urn})

        await self._change(drop)
        return {"client": name}

    async def _change(
        self, change: Callable[[KeyList], KeyList], *, replaces_ca: bool = False
    ) -> KeyList:
        """Apply `change` to the key list with compare-and-swap, retrying on conflict."""
        while True:
            await self._driver.read_barrier()
            revision = self._table.find(CA_ENTRY)[0]
            state = self.require()
            before = state.key_list
            after = change(before)
            serial = self._get_highest_serial(before)
            if after == before and serial == before.serial and not replaces_ca:
                return after
            certificate, key = state.certificate, state.key
            if replaces_ca:
                certificate, key = ca.make_ca(f"neurocache {after.rotation_count + 2}")
                after = after.with_next_ca(state.key, key.public_key())
            after = replace(after, serial=serial + 1)
            data = CaState(certificate, key, after).to_bytes()
            is_stored = await self._table.swap(CA_ENTRY, data, revision)
            if is_stored:
                return after

    def _get_highest_serial(self, key_list: KeyList) -> int:
        """Return the serial of `key_list` or of the list that this member enforces, if higher."""
        own = get_key_list(self._trust)
        return max(key_list.serial, own.serial if own else 0)

    def _make_first_list(self, certificate: x509.Certificate) -> KeyList:
        """Return the list that `neurocache up` wrote, or an empty one after a manual setup."""
        own = get_key_list(self._trust)
        if own is not None and own.ca_hash == hash_ca(certificate):
            return own
        # Members that were removed before the import never got the key, so no rotation is due.
        return replace(KeyList.start(certificate), removed=self._driver.node.configuration.removed)


def list_clients(key_list: KeyList) -> list[str]:
    """Return the names of the listed clients."""
    return sorted(urn.removeprefix(_CLIENT_PREFIX) for urn in key_list.keys if _is_client(urn))


def encode_pem(certificate: x509.Certificate) -> str:
    """Encode a certificate as PEM text."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode("ascii")


def _is_client(urn: str) -> bool:
    return urn.startswith(_CLIENT_PREFIX)


def _describe_joiner(token: TokenRecord) -> ListedKey:
    return ListedKey(hash_public_key(parse_key_name(token.key)), ClientRole.ADMIN.value)


@functools.lru_cache(maxsize=1)
def _decode(data: bytes, _year: int) -> CaState:
    """Load the CA, reissuing its certificate in its last 2 years. Renewals distribute it."""
    pem, end, encoded_list = data.partition(_PEM_END)
    certificate = x509.load_pem_x509_certificate(pem + end)
    key = serialization.load_pem_private_key(pem + end, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    if certificate.not_valid_after_utc < datetime.now(UTC) + timedelta(days=2 * 365):
        certificate = reissue(certificate, certificate, key, ca.CA_DAYS)
    return CaState(certificate, key, KeyList.from_bytes(encoded_list))

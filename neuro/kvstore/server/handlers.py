"""Request handlers of the KV API, independent of sockets and encodings.

The state machine validates a write when it applies it. Handlers reject only what must not enter the
Raft log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import UnitError
from neuro.kvstore.client_protocol.errors import InvalidKey, InvalidRequest, make_client_error
from neuro.kvstore.client_protocol.json_bytes import parse_bytes
from neuro.kvstore.replica.interfaces import Replica, ReplicaStatus, split_member_address
from neuro.kvstore.server.extensions import CallHandler, Extensions, Message
from neuro.kvstore.state_machine import (
    CommandResult,
    KvStateMachine,
    Op,
    Record,
    find_key_error,
    make_payload,
)
from neuro.kvstore.state_machine.limits import TXN_ITEM_COUNT_MAX
from neuro.kvstore.state_machine.state_machine import PAGE_COUNT_MAX
from neuro.raft import Change, ChangeKind, Configuration
from neuro.util.units import parse_address

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.kvstore.client_protocol.member_status import MemberStatus, RaftStatus

Proposal = tuple[bytes, bool]
"""An encoded command, and whether it frees space."""
_INTEGER_MAX: Final = (1 << 63) - 1


def parse_number(message: Message, name: str, default: int = 0) -> int:
    """Return the non-negative 64-bit integer in request field `name`, or `default`.

    Raises:
        InvalidRequest: The field has another type or is out of range.
    """
    value = message.get(name, default)
    if type(value) is not int or not 0 <= value <= _INTEGER_MAX:
        raise InvalidRequest(
            f"invalid `{name}`: expected a non-negative 64-bit integer, got {value!r:.40}",
            remote_code="invalid_request",
        )
    return value


def parse_flag(message: Message, name: str) -> bool:
    """Return the boolean in request field `name`, or False if it is missing."""
    value = message.get(name, False)
    if not isinstance(value, bool):
        raise InvalidRequest(f"invalid `{name}`: expected true or false, got {value!r:.40}")
    return value


def parse_key(message: Message, name: str = "key", *, may_be_empty: bool = False) -> str:
    """Return the validated key or key prefix in request field `name`."""
    value = message.get(name, "" if may_be_empty else None)
    if may_be_empty and value == "":
        return ""
    reason = find_key_error(value)
    if reason is not None:
        raise InvalidKey(reason)
    return str(value)


def parse_value(message: Message, name: str = "value") -> bytes:
    """Return the bytes in the required request field `name`."""
    value = parse_bytes(message, name)
    if value is None:
        raise InvalidRequest(f"`{name}` is missing")
    return value


def parse_limit(message: Message) -> int:
    """Return the page size of a `scan` request."""
    limit = parse_number(message, "limit", PAGE_COUNT_MAX)
    if not 1 <= limit <= PAGE_COUNT_MAX:
        raise InvalidRequest(f"invalid `limit`: expected 1 to {PAGE_COUNT_MAX}, got {limit}")
    return limit


def parse_expected(message: Message) -> tuple[int | None, bytes | None]:
    """Return the revision and the value that a `cas` request expects. At least one is set."""
    revision = None
    if "expected_revision" in message:
        revision = parse_number(message, "expected_revision")
    expected = parse_bytes(message, "expected")
    if revision is None and expected is None:
        raise InvalidRequest("`cas` requires `expected_revision` or `expected`")
    return revision, expected


def describe_record(key: str, record: Record, *, with_value: bool = True) -> Message:
    """Format a key and its record for an API response."""
    shown: Message = {"key": key}
    if with_value:
        shown["value"] = record.value
    shown.update(
        create_revision=record.create_revision,
        mod_revision=record.mod_revision,
        version=record.version,
        lease=record.lease,
    )
    return shown


def make_outcome_error(outcome: CommandResult) -> Exception:
    """Return the client's error for a rejected command."""
    text = outcome.message
    error = {**outcome.details, "code": outcome.code, "message": text, "certain": True}
    if "reason" in error:
        error["reason"] = text
    return make_client_error(error)


class RequestHandlers:
    """Dispatch tables that map KV API operation names to handlers for one replica."""

    def __init__(
        self, replica: Replica[CommandResult], machine: KvStateMachine, extensions: Extensions
    ) -> None:
        self._extensions = extensions
        self._replica = replica
        self._machine = machine
        self.writes: dict[str, Callable[[Message], Proposal]] = {
            "put": _put,
            "delete": _delete,
            "cas": _cas,
            "txn": _txn,
            "lease_grant": _lease_grant,
            "lease_keepalive": _lease_keepalive,
            "lease_revoke": _lease_revoke,
            "session_open": _session_open,
            "session_close": _session_close,
            "compact": _compact,
        }
        """Encoders of write commands. `make_write_response` builds their responses."""
        self.reads: dict[str, Callable[[Message], Message]] = {
            "get": self._get,
            "scan": self._scan,
            "lease_list": self._lease_list,
            "lease_show": self._lease_show,
            "members": self._members,
        }
        """Handlers that read local state, after a read barrier unless the request `is_local`."""
        self.calls: dict[str, CallHandler] = {
            "status": self._status,
            "health": self._health,
            "member_change": self._member_change,
            "transfer": self._transfer,
            "snapshot_take": self._snapshot_take,
            "alarms": self._alarms,
        }
        """Asynchronous handlers for administrative operations."""

    def _get(self, message: Message) -> Message:
        key = parse_key(message)
        record = self._machine.get(key)
        if record is None:
            raise make_outcome_error(CommandResult("not_found", 0, {}))
        return {"revision": self._machine.revision, **describe_record(key, record)}

    def _scan(self, message: Message) -> Message:
        prefix = parse_key(message, "prefix", may_be_empty=True)
        after = parse_key(message, "after", may_be_empty=True)
        limit = parse_limit(message)
        keys_only = parse_flag(message, "keys_only")
        revision = parse_number(message, "revision")
        page = self._machine.scan(prefix, after=after, count_max=limit, revision=revision)
        if page is None:
            compacted = self._machine.compacted_revision
            raise make_outcome_error(CommandResult("compacted", 0, {"compacted": compacted}))
        items = [
            describe_record(key, record, with_value=not keys_only) for key, record in page.items
        ]
        return {"revision": page.revision, "items": items, "more": page.has_more}

    def _lease_list(self, _message: Message) -> Message:
        return {"revision": self._machine.revision, "leases": self._machine.lease_ids()}

    def _lease_show(self, message: Message) -> Message:
        lease = parse_number(message, "lease")
        shown = self._machine.describe_lease(lease)
        if shown is None:
            raise make_outcome_error(CommandResult("lease_not_found", 0, {"lease": lease}))
        return {"revision": self._machine.revision, **shown}

    async def _status(self, _message: Message, _timeout_ms: int) -> Message:
        status = self._replica.status()
        machine = self._machine
        response: MemberStatus = {
            **describe_status(status),
            "revision": machine.revision,
            "compacted_revision": machine.compacted_revision,
            "keys": machine.key_count,
            "state_bytes": machine.size_bytes,
            "leases": machine.lease_count,
            "sessions": machine.session_count,
        }
        return dict(response)

    async def _health(self, _message: Message, timeout_ms: int) -> Message:
        """Report healthy if a linearizable read succeeds; otherwise its error gives the cause."""
        await self._replica.read_barrier(timeout_ms=timeout_ms)
        problems = self._extensions.find_problems()
        return {"healthy": True, "alarms": self._list_alarms(), "problems": problems}

    def _members(self, _message: Message) -> Message:
        status = self._replica.status()
        members = _describe_members(status, status.configuration)
        return {"members": members, "left": sorted(self._extensions.list_left())}

    async def _member_change(self, message: Message, timeout_ms: int) -> Message:
        items = _parse_list(message, "changes")
        changes = [_parse_change(item, self._extensions.node_id_max) for item in items]
        status = self._replica.status()
        is_guarded = not parse_flag(message, "force") and status.leader.node == status.node
        async with self._extensions.guard_change(changes if is_guarded else ()):
            after = await self._replica.change_members(changes, timeout_ms=timeout_ms)
        return {"members": _describe_members(self._replica.status(), after)}

    async def _transfer(self, message: Message, timeout_ms: int) -> Message:
        target = parse_number(message, "target")
        status = self._replica.status()
        if target == status.node == status.leader.node:
            return {"leader": target}
        await self._replica.transfer_leadership(target, timeout_ms=timeout_ms)
        return {"leader": target}

    async def _snapshot_take(self, _message: Message, _timeout_ms: int) -> Message:
        info = await self._replica.take_snapshot()
        return {"index": info.index, "term": info.term, "size_bytes": info.size_bytes}

    async def _alarms(self, _message: Message, _timeout_ms: int) -> Message:
        return {"alarms": self._list_alarms()}

    def _list_alarms(self) -> list[Message]:
        return [{"node": alarm.node, "kind": str(alarm.kind)} for alarm in self._replica.alarms()]


def make_write_response(outcome: CommandResult) -> Message:
    """Build the client response for an applied write command.

    Raises:
        ClientError: The state machine rejected the command.
    """
    if not outcome.is_ok:
        raise make_outcome_error(outcome)
    response = {"revision": outcome.revision}
    response.update(outcome.details)
    return response


def is_local(message: Message) -> bool:
    """Whether a read request allows a possibly stale result from this member's own state.

    Other reads are linearizable.
    """
    return parse_flag(message, "local")


def _propose(message: Message, op: Op, *arguments: Any, frees: bool = False) -> Proposal:
    if not ("session" in message or "sequence" in message or "acknowledged" in message):
        return make_payload(op, *arguments), frees
    payload = make_payload(
        op,
        *arguments,
        session=parse_number(message, "session"),
        sequence=parse_number(message, "sequence"),
        acknowledged=parse_number(message, "acknowledged"),
    )
    return payload, frees


def _put(message: Message) -> Proposal:
    key, value = parse_key(message), parse_value(message)
    return _propose(message, Op.PUT, key, value, parse_number(message, "lease"))


def _delete(message: Message) -> Proposal:
    is_prefix = parse_flag(message, "prefix")
    key = parse_key(message, may_be_empty=is_prefix)
    return _propose(message, Op.DELETE, key, is_prefix, frees=True)


def _cas(message: Message) -> Proposal:
    revision, expected = parse_expected(message)
    key, value = parse_key(message), parse_value(message)
    arguments = (key, revision, expected, value, parse_number(message, "lease"))
    return _propose(message, Op.CAS, *arguments)


def _txn(message: Message) -> Proposal:
    compares = [_parse_compare(item) for item in _parse_list(message, "compares")]
    branches = [
        [_parse_operation(item) for item in _parse_list(message, name)] for name in ("then", "else")
    ]
    frees = not any(item[0] == "put" for branch in branches for item in branch)
    return _propose(message, Op.TXN, compares, *branches, frees=frees)


def _lease_grant(message: Message) -> Proposal:
    return _propose(message, Op.LEASE_GRANT, parse_number(message, "ttl_ms"))


def _lease_keepalive(message: Message) -> Proposal:
    return _propose(message, Op.LEASE_KEEPALIVE, parse_number(message, "lease"))


def _lease_revoke(message: Message) -> Proposal:
    return _propose(message, Op.LEASE_REVOKE, parse_number(message, "lease"), frees=True)


def _session_open(_message: Message) -> Proposal:
    return _propose({}, Op.SESSION_OPEN)


def _session_close(message: Message) -> Proposal:
    return _propose({}, Op.SESSION_CLOSE, parse_number(message, "session"), frees=True)


def _compact(message: Message) -> Proposal:
    return _propose(message, Op.COMPACT, parse_number(message, "revision"), frees=True)


def _parse_list(message: Message, name: str) -> list[Message]:
    items = message.get(name, [])
    if not isinstance(items, list) or not all(isinstance(item, dict) for item in items):
        raise InvalidRequest(f"invalid `{name}`: expected a list of objects")
    if len(items) > TXN_ITEM_COUNT_MAX:
        raise InvalidRequest(
            f"too many items in `{name}`: {len(items)}, the limit is {TXN_ITEM_COUNT_MAX}"
        )
    return items


def _parse_compare(item: Message) -> list[Any]:
    field = item.get("field", "value")
    is_value = field == "value"
    operand = parse_value(item, "operand") if is_value else parse_number(item, "operand")
    return [parse_key(item), field, item.get("relation", "="), operand]


def _parse_operation(item: Message) -> list[Any]:
    kind = item.get("op")
    if kind == "put":
        return ["put", parse_key(item), parse_value(item), parse_number(item, "lease")]
    if kind in ("get", "delete"):
        return [kind, parse_key(item)]
    raise InvalidRequest(
        f"invalid `op` in a transaction: expected `put`, `get` or `delete`, got {kind!r:.40}"
    )


def _parse_change(item: Message, node_id_max: int) -> Change:
    try:
        kind = ChangeKind[str(item.get("kind", "")).upper()]
    except KeyError:
        kinds = ", ".join(f"`{known.name.lower()}`" for known in ChangeKind)
        raise InvalidRequest(
            f"invalid `kind`: expected one of {kinds}, got {item.get('kind')!r:.40}"
        ) from None
    address = item.get("address", "")
    if not isinstance(address, str):
        raise InvalidRequest(f"invalid `address`: expected a string, got {address!r:.40}")
    node = parse_number(item, "node")
    if kind not in (ChangeKind.REMOVE, ChangeKind.DEMOTE):
        check_new_member(node, address, node_id_max)
    return Change(kind, node, parse_flag(item, "promote"), address)


def _describe_members(status: ReplicaStatus, configuration: Configuration) -> list[Message]:
    return describe_members(configuration, status.leader.node, status.versions)


def describe_status(status: ReplicaStatus) -> RaftStatus:
    """Format a member's status and its view of the cluster for an API response."""
    return {
        "cluster_id": status.cluster_id,
        "node": status.node,
        "incarnation": status.incarnation,
        "role": status.role.name.lower(),
        "term": status.term,
        "leader": status.leader.node,
        "leader_address": split_member_address(status.leader.address)[1] or status.leader.address,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
        "first_index": status.first_index,
        "last_index": status.last_index,
        "snapshot_index": status.snapshot.index if status.snapshot else 0,
        "snapshot_bytes": status.snapshot.size_bytes if status.snapshot else 0,
        "alarms": [{"node": alarm.node, "kind": str(alarm.kind)} for alarm in status.alarms],
        "state_hash": status.state_hash,
        "peers": [
            {"node": peer.node, "match_index": peer.match_index, "silent_s": peer.silent_ms / 1_000}
            for peer in status.peers
        ],
        "removed": status.is_removed,
        "voteless": status.is_voteless,
        "version": status.versions.get(status.node, 0),
        "group_version": status.version,
        "disk_free_bytes": status.disk.free_bytes,
        "wal_bytes": status.disk.wal_bytes,
        "sync_us_p50": status.disk.sync_us_p50,
        "sync_us_p99": status.disk.sync_us_p99,
    }


# -- Validation and formatting of cluster members in API messages.


def check_new_member(node: int, address: str, node_id_max: int) -> None:
    """Validate the ID and address of a member to be added.

    Args:
        address: Output of `format_member_address`, or empty for an existing member.

    Raises:
        InvalidRequest: The ID is out of range or the address is unusable.
    """
    if not 1 <= node <= node_id_max:
        raise InvalidRequest(f"invalid node ID {node}: expected 1 to {node_id_max}")
    if not address:
        return
    raft_address, client_address = split_member_address(address)
    for part in (raft_address, client_address or raft_address):
        try:
            port = parse_address(part).port
        except UnitError as error:
            raise InvalidRequest(error.message) from error
        if not port:
            raise InvalidRequest(
                f"invalid address `{part}`: expected the port that node {node} listens on, got 0"
            )


def describe_members(
    configuration: Configuration, leader: int, versions: Mapping[int, int]
) -> list[dict[str, Any]]:
    """Format the cluster's members for an API response, sorted by ID.

    Args:
        versions: Feature version of each member; 0 if it has not reported one yet.
    """
    addresses = dict(configuration.addresses)
    voters = {*configuration.voters, *configuration.outgoing}
    members = []
    for node in sorted({*voters, *configuration.learners}):
        raft_address, client_address = split_member_address(addresses.get(node, ""))
        role = "voter" if node in voters else "learner"
        members.append(
            {
                "node": node,
                "role": role,
                "leader": node == leader,
                "raft_address": raft_address,
                "client_address": client_address,
                "version": versions.get(node, 0),
            }
        )
    return members

"""Effects of KV commands and transactions on the state.

Commands are atomic. Each handler first validates everything and raises `CommandRejected` on
failure. Only then does it change the state, which cannot fail.

The texts of rejection reasons are replicated state and must not be reworded.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import eq, gt, lt, ne
from typing import Any, Final

from neuro.kvstore.state_machine import command_result as codes
from neuro.kvstore.state_machine.command_result import CommandRejected
from neuro.kvstore.state_machine.commands import Op
from neuro.kvstore.state_machine.limits import (
    DELETE_COUNT_MAX,
    INTEGER_MAX,
    RECORD_OVERHEAD_BYTES,
    STATE_BYTES_MAX,
    TICK_ELAPSED_MS_MAX,
    TXN_BYTES_MAX,
    TXN_ITEM_COUNT_MAX,
    VALUE_BYTES_MAX,
    find_key_error,
)
from neuro.kvstore.state_machine.revision_history import Change, History, Record
from neuro.kvstore.state_machine.state import State, measure_key

Details = dict[str, Any]
RELATIONS: Final = {"=": eq, "!=": ne, "<": lt, ">": gt}
NUMERIC_FIELDS: Final = ("version", "create_revision", "mod_revision", "lease")
_ABSENT: Final = Record(b"", 0, 0, 0, 0)


def check_key(key: object) -> str:
    """Return `key` if it is a valid key, or raise `CommandRejected`."""
    reason = find_key_error(key)
    if reason is not None:
        raise CommandRejected(codes.INVALID_KEY, reason=reason)
    return str(key)


def check_value(value: object) -> bytes:
    """Return `value` if it is bytes within the size limit, or raise `CommandRejected`."""
    if type(value) is not bytes:
        raise make_invalid_request("invalid value: expected bytes")
    if len(value) > VALUE_BYTES_MAX:
        raise CommandRejected(
            codes.VALUE_TOO_LARGE, size_bytes=len(value), bytes_max=VALUE_BYTES_MAX
        )
    return value


def check_number(number: object, name: str) -> int:
    """Return `number` if it is an integer from 0 to 2**63 - 1.

    Raises:
        CommandRejected: It is not. The reason refers to the argument as `name`.
    """
    if type(number) is not int or not 0 <= number <= INTEGER_MAX:
        raise make_invalid_request(f"invalid `{name}`: expected a non-negative 64-bit integer")
    return number


def check_lease(state: State, lease: object) -> int:
    """Return the ID of an existing lease or 0 (no lease), or raise `CommandRejected`."""
    if lease == 0 and type(lease) is int:
        return 0
    number = check_number(lease, "lease")
    if number:
        state.leases.find(number)
    return number


def check_capacity(state: State, added_bytes: int) -> None:
    """Raise `CommandRejected` if `added_bytes` more would exceed the KV store's size limit."""
    if state.size_bytes + added_bytes > STATE_BYTES_MAX:
        raise CommandRejected(codes.LIMIT_REACHED, limit="state bytes", maximum=STATE_BYTES_MAX)


def measure_put(key: str, value: bytes) -> int:
    """Return the most bytes that writing this key and value can add to the KV store's size."""
    return measure_key(key) + len(value) + RECORD_OVERHEAD_BYTES


def make_invalid_request(reason: str) -> CommandRejected:
    """Build the `invalid_request` rejection for a malformed command."""
    return CommandRejected(codes.INVALID_REQUEST, reason=reason)


def describe_record(record: Record) -> Details:
    """Return a record's revisions, version and lease ID for a response, without its value."""
    return {
        "create_revision": record.create_revision,
        "mod_revision": record.mod_revision,
        "version": record.version,
        "lease": record.lease,
    }


def _put(state: State, _index: int, key: object, value: object, lease: object) -> Details:
    name, content = check_key(key), check_value(value)
    lease_id = check_lease(state, lease)
    check_capacity(state, measure_put(name, content))
    return _store(state, name, content, lease_id)


def _store(state: State, key: str, value: bytes, lease: int) -> Details:
    change = state.put(key, value, lease, state.revision + 1)
    state.commit([change])
    return describe_record(state.records[key])


def _delete(state: State, _index: int, key: object, is_prefix: object) -> Details:
    if is_prefix is True:
        prefix = check_key(key) if key != "" else ""
        found: list[str] = []
        for name in state.keys.iterate_prefix(prefix):
            if len(found) == DELETE_COUNT_MAX:
                break
            found.append(name)
        has_more = False
        if len(found) == DELETE_COUNT_MAX:
            has_more = next(state.keys.iterate_prefix(prefix, found[-1]), None) is not None
        state.commit([state.delete(name) for name in found])
        return {"deleted": len(found), "more": has_more}
    name = check_key(key)
    if name not in state.records:
        raise CommandRejected(codes.NOT_FOUND)
    state.commit([state.delete(name)])
    return {"deleted": 1, "more": False}


def _cas(
    state: State,
    _index: int,
    key: object,
    revision: object,
    expected: object,
    value: object,
    lease: object,
) -> Details:
    name, content = check_key(key), check_value(value)
    lease_id = check_lease(state, lease)
    if revision is None and expected is None:
        raise make_invalid_request("`cas` requires an expected revision or value")
    record = state.records.get(name)
    holds = True
    if revision is not None:
        found = record.mod_revision if record else 0
        holds = found == check_number(revision, "expected revision")
    if expected is not None:
        holds = holds and record is not None and record.value == check_value(expected)
    if not holds:
        raise CommandRejected(
            codes.COMPARE_FAILED,
            mod_revision=record.mod_revision if record else 0,
            exists=record is not None,
        )
    check_capacity(state, measure_put(name, content))
    return _store(state, name, content, lease_id)


def _lease_grant(state: State, index: int, ttl_ms: object) -> Details:
    lease = index + state.id_offset
    state.leases.grant(lease, ttl_ms)
    return {"lease": lease, "ttl_ms": ttl_ms}


def _lease_keepalive(state: State, _index: int, lease: object) -> Details:
    found = state.leases.renew(lease)
    return {"lease": lease, "ttl_ms": found.ttl_ms}


def _lease_revoke(state: State, _index: int, lease: object) -> Details:
    state.leases.find(lease)
    number = check_number(lease, "lease")
    return {"lease": number, "deleted": _remove_lease(state, number)}


def _remove_lease(state: State, lease: int) -> int:
    """Remove a lease, delete its keys in a single revision, and return how many there were."""
    keys = state.leases.remove(lease)
    state.commit([state.delete(key) for key in keys])
    return len(keys)


def _session_open(state: State, index: int) -> Details:
    session = index + state.id_offset
    state.sessions.open(session, state.time_ms)
    return {"session": session}


def _session_close(state: State, _index: int, session: object) -> Details:
    if not state.sessions.close(session):
        raise CommandRejected(codes.SESSION_EXPIRED, session=session if type(session) is int else 0)
    return {}


def _tick(state: State, _index: int, measured_from_ms: object, elapsed_ms: object) -> Details:
    elapsed = check_number(elapsed_ms, "elapsed")
    if measured_from_ms != state.time_ms or elapsed == 0:
        return {"expired": 0, "time_ms": state.time_ms}
    state.time_ms += min(elapsed, TICK_ELAPSED_MS_MAX)
    expired = deleted = 0
    for lease in state.leases.pop_expired(state.time_ms):
        deleted += _remove_lease(state, lease)
        expired += 1
        if deleted >= DELETE_COUNT_MAX or expired >= DELETE_COUNT_MAX:
            break
    state.leases.assign_deadlines(state.time_ms)
    state.sessions.expire(state.time_ms)
    return {"expired": expired, "time_ms": state.time_ms}


def _compact(state: State, _index: int, revision: object) -> Details:
    number = check_number(revision, "revision")
    if number > state.revision:
        raise make_invalid_request("cannot compact: the revision does not exist yet")
    if number < state.history.compacted:
        raise CommandRejected(codes.COMPACTED, compacted=state.history.compacted)
    state.history.compact(number)
    return {"compacted": state.history.compacted}


def _skip_revisions(state: State, _index: int, revision: object) -> Details:
    state.history = History(max(check_number(revision, "revision"), state.revision + 1))
    state.id_offset = state.revision
    return {"compacted": state.history.compacted}


Handler = Callable[..., Details]
HANDLERS: Final[dict[int, tuple[Handler, int]]] = {
    Op.PUT: (_put, 3),
    Op.DELETE: (_delete, 2),
    Op.CAS: (_cas, 5),
    Op.LEASE_GRANT: (_lease_grant, 1),
    Op.LEASE_KEEPALIVE: (_lease_keepalive, 1),
    Op.LEASE_REVOKE: (_lease_revoke, 1),
    Op.SESSION_OPEN: (_session_open, 0),
    Op.SESSION_CLOSE: (_session_close, 1),
    Op.TICK: (_tick, 2),
    Op.COMPACT: (_compact, 1),
    Op.SKIP_REVISIONS: (_skip_revisions, 1),
}
"""Handler and argument count for each operation except `Op.TXN`."""


# -- Transactions. All validation precedes the first operation, so a transaction is atomic.


def run_transaction(
    state: State, _index: int, compares: object, then_ops: object, else_ops: object
) -> Details:
    """Evaluate the comparisons, then run one of two lists of operations as a single revision.

    Args:
        compares: Lists of `[key, field, relation, operand]`. The field is `value` or one of
            `NUMERIC_FIELDS`. For a missing key, numeric fields are 0 and `value` satisfies only
            `!=`.
        then_ops: Operations to run if all comparisons hold: `["put", key, value, lease]`,
            `["delete", key]` or `["get", key]`. Each key may be written at most once.
        else_ops: Operations to run otherwise.

    Returns:
        `succeeded`, whether all comparisons held, and `results`, one for each operation that ran.

    Raises:
        CommandRejected: The transaction is malformed or exceeds a limit. Nothing was changed.
    """
    comparisons = [_check_compare(item) for item in _check_list(compares)]
    branches = [
        [_check_operation(state, item) for item in _check_list(ops)] for ops in (then_ops, else_ops)
    ]
    for branch in branches:
        written = [item[1] for item in branch if item[0] != "get"]
        if len(set(written)) != len(written):
            raise make_invalid_request(
                "invalid transaction: a branch writes the same key more than once"
            )
    succeeded = all(_evaluate_comparison(state, *test) for test in comparisons)
    chosen = branches[0] if succeeded else branches[1]
    _check_sizes(state, chosen)
    changes: list[Change] = []
    results = [_run_operation(state, item, changes) for item in chosen]
    state.commit(changes)
    return {"succeeded": succeeded, "results": results}


def _check_list(items: object) -> list[Any]:
    if not isinstance(items, list):
        raise make_invalid_request("invalid transaction: expected three lists")
    if len(items) > TXN_ITEM_COUNT_MAX:
        raise CommandRejected(
            codes.LIMIT_REACHED, limit="transaction items", maximum=TXN_ITEM_COUNT_MAX
        )
    return items


def _check_compare(item: object) -> tuple[str, str, str, bytes | int]:
    if not isinstance(item, list) or len(item) != 4:
        raise make_invalid_request("invalid comparison: expected key, field, relation and operand")
    key, field, relation, operand = item
    if not isinstance(relation, str) or relation not in RELATIONS:
        raise make_invalid_request("invalid `relation`: expected one of `=`, `!=`, `<`, `>`")
    if field == "value":
        return check_key(key), field, relation, check_value(operand)
    if field not in NUMERIC_FIELDS:
        raise make_invalid_request(
            "invalid `field`: expected one of `value`, `version`, `create_revision`, "
            "`mod_revision`, `lease`"
        )
    return check_key(key), field, relation, check_number(operand, field)


def _check_operation(state: State, item: object) -> tuple[Any, ...]:
    if not isinstance(item, list) or not item:
        raise make_invalid_request("invalid operation: expected a list")
    if item[0] == "put" and len(item) == 4:
        return "put", check_key(item[1]), check_value(item[2]), check_lease(state, item[3])
    if item[0] in ("get", "delete") and len(item) == 2:
        return item[0], check_key(item[1])
    raise make_invalid_request(
        "invalid operation: expected `put` key value lease, `delete` key, or `get` key"
    )


def _evaluate_comparison(
    state: State, key: str, field: str, relation: str, operand: bytes | int
) -> bool:
    record = state.records.get(key)
    if field == "value" and record is None:
        return relation == "!="
    return bool(RELATIONS[relation](getattr(record or _ABSENT, field), operand))


def _check_sizes(state: State, operations: list[tuple[Any, ...]]) -> None:
    added_bytes = total_bytes = 0
    written: dict[str, int] = {}
    for item in operations:
        key = item[1]
        if item[0] == "put":
            written[key] = len(item[2])
            total_bytes += len(item[2])
            added_bytes += measure_put(key, item[2])
        elif item[0] == "get":
            record = state.records.get(key)
            total_bytes += written.get(key, len(record.value) if record else 0)
    if total_bytes > TXN_BYTES_MAX:
        raise CommandRejected(codes.LIMIT_REACHED, limit="transaction bytes", maximum=TXN_BYTES_MAX)
    check_capacity(state, added_bytes)


def _run_operation(state: State, item: tuple[Any, ...], changes: list[Change]) -> Details:
    kind, key = item[0], item[1]
    if kind == "put":
        changes.append(state.put(key, item[2], item[3], state.revision + 1))
        return describe_record(state.records[key])
    record = state.records.get(key)
    if kind == "delete":
        if record is not None:
            changes.append(state.delete(key))
        return {"deleted": int(record is not None)}
    if record is None:
        return {"exists": False}
    return {"exists": True, "value": record.value, **describe_record(record)}

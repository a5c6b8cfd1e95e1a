"""Converts Raft messages to and from plain lists for the wire.

A message is a list of its type number, sender, receiver, term and remaining fields in class order.
Decoding checks the type and range of every field, so a faulty or hostile peer cannot inject invalid
values into the Raft core.

Type numbers are never reused. Changing fields requires a new type or a new
`frames.PROTOCOL_VERSION`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from operator import attrgetter
from typing import Any, Final, NoReturn

from neuro.kvstore.transport.channel import MessageMalformed
from neuro.native import pack_entries, read_entries
from neuro.raft import Code, Configuration, Entry, EntryKind, Message, SnapshotMeta
from neuro.raft import messages as kinds

INTEGER_MAX: Final = 2**63 - 1
"""Maximum term, index or ID, so that they fit in a signed 64-bit integer in any language."""
CONFIGURATION_BYTES_MAX: Final = 1 << 20
"""Maximum encoded configuration size: enough for the IDs of 100,000 removed members."""
MESSAGE_ITEMS: Final = 24
"""Maximum values per message, excluding its entries, payloads or requests."""
ENTRY_ITEMS: Final = 3
_ENTRY_KINDS: Final = {int(kind): kind for kind in EntryKind}

Value = Any


def encode_message(message: Message) -> list[Value]:
    """Convert a Raft message to a list of plain values; the inverse of `decode_message`."""
    number, _, get_fields, packers, _ = _BY_CLASS[type(message)]
    value: list[Value] = [number, *get_fields(message)]
    for position, pack in packers:
        value[position] = pack(value[position])
    return value


def decode_message(value: Value) -> Message:
    """Validate a list of plain values and convert it to a Raft message.

    Raises:
        MessageMalformed: A field is invalid; `reason` names the first one.
    """
    if type(value) is not list or not value or type(value[0]) is not int:
        _reject("message_shape")
    known = _BY_NUMBER.get(value[0])
    if known is None:
        _reject("kind_unknown")
    _, make, _, _, readers = known
    if len(value) != len(readers) + 1:
        _reject("field_count")
    message = make(*[read(item) for read, item in zip(readers, value[1:], strict=True)])
    if message.sender < 1 or message.to < 1:
        _reject("node_id")
    if (
        type(message) is kinds.Append
        and message.entries
        and message.entries[0].index != message.prev_index + 1
    ):
        _reject("entry_index")
    return message


def estimate_size(message: Message) -> tuple[int, int]:
    """Return upper bounds on a message's encoded bytes and items, without encoding it."""
    size_bytes, items = 0, 0
    if isinstance(message, kinds.Append):
        items = ENTRY_ITEMS * len(message.entries)
        # Explicit loops compile to faster code than `sum`.
        for entry in message.entries:
            size_bytes += len(entry.data)
    elif isinstance(message, kinds.Propose):
        items = len(message.payloads)
        for payload in message.payloads:
            size_bytes += len(payload)
    elif isinstance(message, (kinds.ReadRequest, kinds.ReadReply)):
        items = len(message.requests)
    # An integer takes at most 9 bytes, and a length 5.
    return size_bytes + 9 * (items + MESSAGE_ITEMS), items + MESSAGE_ITEMS


def _reject(reason: str) -> NoReturn:
    raise MessageMalformed(f"malformed peer message: invalid {reason}", reason=reason)


def _read_integer(value: Value) -> int:
    if type(value) is not int or not 0 <= value <= INTEGER_MAX:
        _reject("integer")
    return value


def _read_flag(value: Value) -> bool:
    if type(value) is not bool:
        _reject("flag")
    return value


def _read_code(value: Value) -> Code:
    try:
        return Code(_read_integer(value))
    except ValueError:
        _reject("code")


def _read_kind(value: Value) -> EntryKind:
    try:
        return EntryKind(_read_integer(value))
    except ValueError:
        _reject("entry_kind")


def _read_requests(value: Value) -> tuple[int, ...]:
    if type(value) is not list:
        _reject("requests")
    return tuple(_read_integer(item) for item in value)


def _read_bytes(value: Value) -> bytes:
    if type(value) is not bytes:
        _reject("bytes")
    return value


def _read_payloads(value: Value) -> tuple[bytes, ...]:
    if type(value) is not list:
        _reject("payloads")
    return tuple(_read_bytes(item) for item in value)


def _pack_entries(entries: tuple[Entry, ...]) -> list[Value]:
    """Encode entries as the first index, then the term, kind and data of each.

    The last result is cached, because a leader sends the same entries to every peer.
    """
    if entries is not _last_packed.entries:
        _last_packed.value = pack_entries(entries)
        _last_packed.entries = entries
    return _last_packed.value


class _Packed:
    """Cache of the last encoded entries, bounded by the size of one append."""

    def __init__(self) -> None:
        self.entries: tuple[Entry, ...] = ()
        self.value: list[Value] = []


_last_packed: Final = _Packed()


def _read_entries(value: Value) -> tuple[Entry, ...]:
    if type(value) is not list or (value and (len(value) - 1) % ENTRY_ITEMS):
        _reject("entries")
    if not value:
        return ()
    # Native fast path for valid, ordinary entries.
    ordinary = read_entries(value)
    if ordinary is not None:
        return ordinary
    first = _read_integer(value[0])
    count = (len(value) - 1) // ENTRY_ITEMS
    if first < 1 or count < 1 or first + count > INTEGER_MAX:
        _reject("entry_index")
    entries: list[Entry] = []
    for index, term, number, data in zip(
        range(first, first + count), value[1::3], value[2::3], value[3::3], strict=True
    ):
        kind = _ENTRY_KINDS.get(number) if type(number) is int else None
        if kind is None:
            kind = _read_kind(number)
        if type(term) is not int or not 0 <= term <= INTEGER_MAX:
            _reject("integer")
        if type(data) is not bytes:
            _reject("bytes")
        if kind is EntryKind.CONFIGURATION:
            _read_configuration(data)
        entries.append(Entry(index, term, kind, data))
    return tuple(entries)


def _pack_snapshot(snapshot: SnapshotMeta) -> list[Value]:
    return [snapshot.index, snapshot.term, snapshot.configuration.to_bytes()]


def _read_snapshot(value: Value) -> SnapshotMeta:
    if type(value) is not list or len(value) != 3:
        _reject("snapshot")
    index, term, configuration = value
    return SnapshotMeta(
        _read_integer(index), _read_integer(term), _read_configuration(_read_bytes(configuration))
    )


def _read_configuration(data: bytes) -> Configuration:
    if len(data) > CONFIGURATION_BYTES_MAX:
        _reject("configuration_size")
    try:
        configuration = Configuration.from_bytes(data)
        is_exact = configuration.to_bytes() == data
    except ValueError:
        _reject("configuration")
    if not is_exact:
        _reject("configuration")
    return configuration


_Pack = Callable[[Value], Value] | None
_Read = Callable[[Value], Value]

_INTEGER: Final[tuple[_Pack, _Read]] = (None, _read_integer)
_FLAG: Final[tuple[_Pack, _Read]] = (None, _read_flag)
# Encoder and decoder of each non-integer field. An encoder of None leaves the value as it is.
_FIELDS: Final[dict[str, tuple[_Pack, _Read]]] = {
    **dict.fromkeys(("granted", "rejected", "removed", "transfer"), _FLAG),
    "code": (int, _read_code),
    "kind": (int, _read_kind),
    "snapshot": (_pack_snapshot, _read_snapshot),
    "entries": (_pack_entries, _read_entries),
    "payloads": (list, _read_payloads),
    "requests": (list, _read_requests),
}

KIND_NUMBERS: Final[dict[type[Message], int]] = {
    kinds.PreVote: 1,
    kinds.PreVoteReply: 2,
    kinds.RequestVote: 3,
    kinds.VoteReply: 4,
    kinds.Append: 5,
    kinds.AppendReply: 6,
    kinds.Heartbeat: 7,
    kinds.HeartbeatReply: 8,
    kinds.InstallSnapshot: 9,
    kinds.TimeoutNow: 10,
    kinds.Propose: 11,
    kinds.ProposeReply: 12,
    kinds.ReadRequest: 13,
    kinds.ReadReply: 14,
}

_GetFields = Callable[[Message], tuple[Value, ...]]
_Packers = list[tuple[int, Callable[[Value], Value]]]
_Kind = tuple[int, type[Message], _GetFields, _Packers, list[_Read]]


def _describe(kind: type[Message], number: int) -> _Kind:
    """Precompute the field getter, encoders and decoders of a message class."""
    names = [field.name for field in fields(kind)]
    codecs = [_FIELDS.get(name, _INTEGER) for name in names]
    packers = [(at, pack) for at, (pack, _) in enumerate(codecs, 1) if pack is not None]
    return number, kind, attrgetter(*names), packers, [read for _, read in codecs]


_BY_CLASS: Final = {kind: _describe(kind, number) for kind, number in KIND_NUMBERS.items()}
_BY_NUMBER: Final = {number: _BY_CLASS[kind] for kind, number in KIND_NUMBERS.items()}

# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""A plain put of the key-value store, from the client's request to its answer.

Owns the shortest way through `neuro.cluster.kv` for a put without session and lease, of a
printable ASCII key that has no lease. Never judges anything else: whatever it does not know, it
leaves untouched to the machine in Python, which says the same and is what tests hold it equal to.
A put costs every member this much, so it is most of what a write costs.
"""

cimport cython
from cpython.bytes cimport (
    PyBytes_AS_STRING,
    PyBytes_CheckExact,
    PyBytes_FromStringAndSize,
    PyBytes_GET_SIZE,
)
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcmp, memcpy

from neuro.invariants import check
from neuro.cluster.kv import limits, command_result
from neuro.cluster.kv.revision_history import Change, ChangeGroup, Record
from neuro.cluster.kv.command_result import Outcome
from neuro.raft.types import EntryKind

include "parts/blake2b.pxi"
include "parts/named_tuples.pxi"

cdef extern from "Python.h":
    object PyUnicode_DecodeASCII(const char *, Py_ssize_t, const char *)
    bint PyUnicode_IS_COMPACT_ASCII(object)
    const char *PyUnicode_AsUTF8AndSize(object, Py_ssize_t *) except NULL

cdef Py_ssize_t KEY_BYTES_MAX = limits.KEY_BYTES_MAX
cdef Py_ssize_t VALUE_BYTES_MAX = limits.VALUE_BYTES_MAX
cdef int64_t STATE_BYTES_MAX = limits.STATE_BYTES_MAX
cdef int64_t RECORD_OVERHEAD_BYTES = limits.RECORD_OVERHEAD_BYTES
cdef int64_t HISTORY_CHANGE_COUNT_MAX = limits.HISTORY_CHANGE_COUNT_MAX
cdef int64_t HISTORY_BYTES_MAX = limits.HISTORY_BYTES_MAX
cdef object _new = tuple.__new__
cdef object _ok = command_result.OK
# Version 1, PUT, no session, sequence 0, nothing acknowledged, three arguments.
cdef const char *PUT_HEAD = b"\x96\x01\x01\x00\x00\x00\x93"
cdef Py_ssize_t PUT_HEAD_BYTES = 7
cdef Py_ssize_t CHAIN_BYTES = 16

cdef struct Put:
    const uint8_t *key
    Py_ssize_t key_bytes
    const uint8_t *value
    Py_ssize_t value_bytes


cdef struct PutResult:
    uint64_t revision
    uint64_t created
    uint64_t version


cdef bint _parse(const uint8_t *data, Py_ssize_t size, Put *put) noexcept nogil:
    """Whether the payload is such a put, and where its key and value stand."""
    cdef Py_ssize_t at = PUT_HEAD_BYTES
    cdef Py_ssize_t i
    if size < at + 4:
        return False
    for i in range(PUT_HEAD_BYTES):
        if data[i] != <uint8_t> PUT_HEAD[i]:
            return False
    if data[at] & 0xE0 == 0xA0:
        put.key_bytes = data[at] & 0x1F
        at += 1
    elif data[at] == 0xD9:
        put.key_bytes = data[at + 1]
        at += 2
    else:
        return False
    put.key = data + at
    at += put.key_bytes
    # What follows: the head of the value, at least 2 bytes, and the lease.
    if at + 3 > size or not _is_plain_key(put.key, put.key_bytes):
        return False
    if data[at] == 0xC4:
        put.value_bytes = data[at + 1]
        at += 2
    elif data[at] == 0xC5 and at + 4 <= size:
        put.value_bytes = (<Py_ssize_t> data[at + 1] << 8) | data[at + 2]
        at += 3
    elif data[at] == 0xC6 and at + 6 <= size:
        put.value_bytes = (
            (<Py_ssize_t> data[at + 1] << 24)
            | (<Py_ssize_t> data[at + 2] << 16)
            | (<Py_ssize_t> data[at + 3] << 8)
            | data[at + 4]
        )
        at += 5
    else:
        return False
    put.value = data + at
    return put.value_bytes <= VALUE_BYTES_MAX and at + put.value_bytes + 1 == size \
        and data[size - 1] == 0


cdef Py_ssize_t _pack_facts(uint8_t *to, const PutResult *result) noexcept nogil:
    """What a client gets to see of a record, without the map's head; how many bytes."""
    cdef Py_ssize_t at = 16
    memcpy(to, b"\xafcreate_revision", 16)
    at += _pack_number(to + at, result.created)
    memcpy(to + at, b"\xacmod_revision", 13)
    at += 13
    at += _pack_number(to + at, result.revision)
    memcpy(to + at, b"\xa7version", 8)
    at += 8
    at += _pack_number(to + at, result.version)
    memcpy(to + at, b"\xa5lease\x00", 7)
    return at + 7


cdef Py_ssize_t _pack_outcome(uint8_t *to, const PutResult *result) noexcept nogil:
    """`["ok", revision, facts]`; how many bytes."""
    cdef Py_ssize_t at = 4
    memcpy(to, b"\x93\xa2ok", 4)
    at += _pack_number(to + at, result.revision)
    to[at] = 0x84
    return at + 1 + _pack_facts(to + at + 1, result)


cdef void _add_decimal(nc_blake2b *running, uint64_t number) noexcept nogil:
    """Its digits and a space."""
    cdef uint8_t text[21]
    cdef int at = 20
    text[at] = 0x20
    while True:
        at -= 1
        text[at] = <uint8_t> (0x30 + number % 10)
        number //= 10
        if number == 0:
            break
    nc_blake2b_add(running, text + at, 21 - at)


cdef void _link(
    uint8_t *chain, int64_t index, int64_t term, const uint8_t *payload, Py_ssize_t size,
    const uint8_t *outcome, Py_ssize_t outcome_bytes,
) noexcept nogil:
    """Makes the chain the state's next hash: of the last one, the command and its outcome."""
    cdef nc_blake2b running
    nc_blake2b_begin(&running)
    nc_blake2b_add(&running, chain, CHAIN_BYTES)
    _add_decimal(&running, index)
    _add_decimal(&running, term)
    _add_decimal(&running, size)
    nc_blake2b_add(&running, payload, size)
    nc_blake2b_add(&running, outcome, outcome_bytes)
    nc_blake2b_end(&running, chain)


def link_state(bytes chain, int64_t index, int64_t term, bytes payload, bytes outcome):
    """The state's next hash, 16 bytes like the one before: `chain`."""
    cdef uint8_t linked[16]
    check(PyBytes_GET_SIZE(chain) == CHAIN_BYTES, "the state hash must have 16 bytes")
    memcpy(linked, PyBytes_AS_STRING(chain), CHAIN_BYTES)
    _link(
        linked, index, term,
        <const uint8_t *> PyBytes_AS_STRING(payload), PyBytes_GET_SIZE(payload),
        <const uint8_t *> PyBytes_AS_STRING(outcome), PyBytes_GET_SIZE(outcome),
    )
    return PyBytes_FromStringAndSize(<const char *> linked, CHAIN_BYTES)


cdef bint _is_plain_key(const uint8_t *key, Py_ssize_t size) noexcept nogil:
    """Whether it is a printable ASCII key."""
    cdef Py_ssize_t i
    if not 0 < size <= KEY_BYTES_MAX:
        return False
    for i in range(size):
        if not 0x20 <= key[i] <= 0x7E:
            return False
    return True


cdef bytes _make_payload(const Put *put):
    """The command of a put, as `make_payload` in Python makes it."""
    cdef uint8_t head[16]
    cdef uint8_t value_head[8]
    cdef Py_ssize_t head_bytes, value_head_bytes
    memcpy(head, PUT_HEAD, PUT_HEAD_BYTES)
    if put.key_bytes <= 31:
        head[PUT_HEAD_BYTES] = <uint8_t> (0xA0 | put.key_bytes)
        head_bytes = PUT_HEAD_BYTES + 1
    else:
        head_bytes = PUT_HEAD_BYTES + _write_size(head + PUT_HEAD_BYTES, 0xD9, put.key_bytes)
    value_head_bytes = _write_size(value_head, 0xC4, put.value_bytes)
    payload = PyBytes_FromStringAndSize(
        NULL, head_bytes + put.key_bytes + value_head_bytes + put.value_bytes + 1
    )
    cdef char *to = PyBytes_AS_STRING(payload)
    memcpy(to, head, head_bytes)
    to += head_bytes
    memcpy(to, put.key, put.key_bytes)
    to += put.key_bytes
    memcpy(to, value_head, value_head_bytes)
    to += value_head_bytes
    memcpy(to, put.value, put.value_bytes)
    to[put.value_bytes] = 0
    return payload


def make_put(dict message):
    """The payload of a client's plain put; None where it is not one, or not a good one."""
    cdef Put put
    if (
        "lease" in message
        or "session" in message
        or "sequence" in message
        or "acknowledged" in message
    ):
        return None
    key = message.get("key")
    value = message.get("value")
    if type(key) is not str or type(value) is not bytes or not PyUnicode_IS_COMPACT_ASCII(key):
        return None
    put.key = <const uint8_t *> PyUnicode_AsUTF8AndSize(key, &put.key_bytes)
    put.value = <const uint8_t *> PyBytes_AS_STRING(value)
    put.value_bytes = PyBytes_GET_SIZE(value)
    if not _is_plain_key(put.key, put.key_bytes) or put.value_bytes > VALUE_BYTES_MAX:
        return None
    return _make_payload(&put)


# -- Plain puts take effect, a run of them at a time. Owns the results of such a run, as numbers: most
# of them become bytes of an answer or are never looked at, so no object is made for each.

from cpython.mem cimport PyMem_Free, PyMem_Malloc

cdef object _command = EntryKind.COMMAND


@cython.final
cdef class PutResults:
    """What a run of plain puts came to: a sequence of `Outcome`, made when it is asked for."""

    cdef PutResult *results
    cdef Py_ssize_t count

    def __cinit__(self, Py_ssize_t room):
        self.count = 0
        self.results = <PutResult *> PyMem_Malloc(room * sizeof(PutResult))
        if self.results is NULL:
            raise MemoryError

    def __dealloc__(self):
        PyMem_Free(self.results)

    def __len__(self):
        return self.count

    def __getitem__(self, Py_ssize_t at):
        if not 0 <= at < self.count:
            raise IndexError("no such result")
        return _make_outcome(&self.results[at])


cdef object _make_outcome(const PutResult *result):
    facts = {
        "create_revision": result.created,
        "mod_revision": result.revision,
        "version": result.version,
        "lease": 0,
    }
    return _new(Outcome, (_ok, result.revision, facts))


cdef class _Run:
    """The parts of a state that plain puts change, at hand for a run of them.

    What is held here as numbers is written back by `leave`, which nobody may forget.
    """

    cdef object state, history, groups, keys
    cdef dict records
    cdef int64_t state_bytes, change_count, history_bytes, compacted, remembered
    cdef uint8_t chain[16]

    def __cinit__(self, state):
        self.state = state
        self.records = state.records
        self.keys = state.keys
        self.state_bytes = state.size_bytes
        self.history = state.history
        self.groups = self.history._groups
        self.change_count = self.history._change_count
        self.history_bytes = self.history._size_bytes
        self.compacted = self.history.compacted
        self.remembered = len(self.groups)
        memcpy(self.chain, PyBytes_AS_STRING(state.chain), CHAIN_BYTES)

    cdef int leave(self, int64_t index) except -1:
        self.state.size_bytes = self.state_bytes
        self.history._change_count = self.change_count
        self.history._size_bytes = self.history_bytes
        self.history.compacted = self.compacted
        self.state.applied_index = index
        self.state.chain = PyBytes_FromStringAndSize(<const char *> self.chain, CHAIN_BYTES)
        return 0

    cdef bint take(
        self, int64_t index, int64_t term, object payload, PutResult *result
    ) except -1:
        """Applies a plain put; false, and nothing has changed, where it is none."""
        cdef Put put
        cdef int64_t size_bytes, grown_bytes, group_bytes
        cdef const uint8_t *data
        cdef uint8_t packed[128]
        cdef Py_ssize_t packed_bytes
        if not PyBytes_CheckExact(payload):
            return False
        data = <const uint8_t *> PyBytes_AS_STRING(payload)
        if not _parse(data, PyBytes_GET_SIZE(payload), &put):
            return False
        size_bytes = put.key_bytes + put.value_bytes + RECORD_OVERHEAD_BYTES
        if self.state_bytes + size_bytes > STATE_BYTES_MAX:
            return False
        key = PyUnicode_DecodeASCII(<const char *> put.key, put.key_bytes, NULL)
        previous = self.records.get(key)
        result.revision = self.compacted + self.remembered + 1
        result.created, result.version = result.revision, 1
        # What a group counts for: its key, both values, and an allowance.
        grown_bytes = group_bytes = size_bytes
        if previous is not None:
            # A tuple by layout; `cdef tuple` would refuse a named one.
            if <int64_t> (<tuple> previous)[4] != 0:
                return False
            result.created = (<tuple> previous)[1]
            result.version = <int64_t> (<tuple> previous)[3] + 1
            grown_bytes = put.value_bytes - len(<bytes> (<tuple> previous)[0])
            group_bytes += len(<bytes> (<tuple> previous)[0])
        value = PyBytes_FromStringAndSize(<const char *> put.value, put.value_bytes)
        revision = result.revision
        record = _make_leaf(Record, 5)
        _fill(record, 0, value)
        _fill(record, 1, result.created)
        _fill(record, 2, revision)
        _fill(record, 3, result.version)
        _fill(record, 4, 0)
        change = _make_leaf(Change, 3)
        _fill(change, 0, key)
        _fill(change, 1, record)
        _fill(change, 2, previous)
        group = _make_leaf(ChangeGroup, 3)
        _fill(group, 0, revision)
        _fill(group, 1, _leave_alone((change,)))
        _fill(group, 2, group_bytes)
        if previous is None:
            self.keys.add(key)
        self.state_bytes += grown_bytes
        self.records[key] = record
        self._remember(group, group_bytes)
        packed_bytes = _pack_outcome(packed, result)
        _link(self.chain, index, term, data, PyBytes_GET_SIZE(payload), packed, packed_bytes)
        return True

    cdef int _remember(self, object group, int64_t size_bytes) except -1:
        """Adds the next revision and forgets what no longer fits; see `History.append`."""
        self.groups.append(group)
        self.remembered += 1
        self.change_count += 1
        self.history_bytes += size_bytes
        while self.remembered > 1 and (
            self.change_count > HISTORY_CHANGE_COUNT_MAX or self.history_bytes > HISTORY_BYTES_MAX
        ):
            oldest = <tuple> self.groups.popleft()
            self.remembered -= 1
            self.compacted = oldest[0]
            self.change_count -= len(<tuple> oldest[1])
            self.history_bytes -= <int64_t> oldest[2]
        return 0


def apply_put(state, int64_t index, int64_t term, object payload):
    """The outcome of a plain put that took effect, hash included; None where it is not one.

    Args:
        state: `neuro.cluster.kv.state.State`; untouched when the result is None.
    """
    cdef PutResult result
    cdef _Run run = _Run(state)
    if not run.take(index, term, payload, &result):
        return None
    run.leave(index)
    return _make_outcome(&result)


def apply_puts(state, tuple entries, Py_ssize_t start, Py_ssize_t stop):
    """Applies entries from `start` on as long as they are plain puts of one term.

    Args:
        entries: `neuro.raft.Entry`, consecutive.
        stop: where to end at the latest.
    """
    cdef PutResults found = PutResults(max(stop - start, 1))
    cdef _Run run
    cdef int64_t index, term
    if start >= stop:
        return found
    run = _Run(state)
    index, term = entries[start].index, entries[start].term
    # Terms never fall in a log: equal ends have equals between them.
    while entries[stop - 1].term != term:
        stop -= 1
    try:
        while start < stop:
            entry = entries[start]
            if entry.kind is not _command:
                break
            if not run.take(index, term, entry.data, &found.results[found.count]):
                break
            found.count += 1
            index += 1
            start += 1
    finally:
        if found.count:
            run.leave(index - 1)
    return found

include "parts/machine_client.pxi"

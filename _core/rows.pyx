# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""The rows of a snapshot that are many: keys, and the groups of their changes.

Owns their bytes, which are msgpack's, both ways. Never cuts them into blocks, and knows nothing of
the few other rows: `neuro.cluster.kv.snapshot_codec` does. Every member writes all of its state
again and again, on a thread beside the one that serves, and both need the interpreter's lock: so a
call takes as little of it as it can, and ends after so many bytes.
"""

from cpython.bytes cimport (
    PyBytes_AS_STRING,
    PyBytes_CheckExact,
    PyBytes_FromStringAndSize,
    PyBytes_GET_SIZE,
)
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcmp, memcpy

from neuro.cluster.kv import limits
from neuro.cluster.kv.revision_history import Change, ChangeGroup, Record

include "parts/named_tuples.pxi"

cdef extern from "Python.h":
    const char *PyUnicode_AsUTF8AndSize(object, Py_ssize_t *) except NULL
    object PyUnicode_DecodeUTF8(const char *, Py_ssize_t, const char *)

cdef int64_t RECORD_OVERHEAD_BYTES = limits.RECORD_OVERHEAD_BYTES
cdef int64_t GROUP_BYTES_MAX = limits.HISTORY_BYTES_MAX
cdef uint64_t INTEGER_MAX = limits.INTEGER_MAX

cdef enum:
    HEAD_BYTES_MAX = 9  # of a text, a value or an array; and the longest number

cdef struct Rows:
    uint8_t *start
    Py_ssize_t size
    Py_ssize_t room


cdef int _make_room(Rows *to, Py_ssize_t more) except -1:
    cdef Py_ssize_t room = to.size + more
    if room <= to.room:
        return 0
    room = max(room, 2 * to.room)
    cdef void *start = PyMem_Realloc(to.start, room)
    if start is NULL:
        raise MemoryError
    to.start = <uint8_t *> start
    to.room = room
    return 0


cdef inline void _write_number(Rows *to, uint64_t number) noexcept:
    to.size += _pack_number(to.start + to.size, number)


cdef inline void _write_plain(Rows *to, const void *data, Py_ssize_t size) noexcept:
    memcpy(to.start + to.size, data, size)
    to.size += size


cdef int _write_text(Rows *to, object text) except -1:
    cdef Py_ssize_t size = 0
    cdef const char *data = PyUnicode_AsUTF8AndSize(text, &size)
    _make_room(to, HEAD_BYTES_MAX + size)
    if size <= 31:
        to.start[to.size] = <uint8_t> (0xA0 | size)
        to.size += 1
    else:
        to.size += _write_size(to.start + to.size, 0xD9, size)
    _write_plain(to, data, size)
    return 0


cdef int _write_array(Rows *to, Py_ssize_t count) except -1:
    _make_room(to, HEAD_BYTES_MAX)
    if count <= 15:
        to.start[to.size] = <uint8_t> (0x90 | count)
        to.size += 1
    elif count <= 0xFFFF:
        # Arrays have no head with a single byte for the length.
        to.start[to.size] = 0xDC
        to.start[to.size + 1] = <uint8_t> (count >> 8)
        to.start[to.size + 2] = <uint8_t> count
        to.size += 3
    else:
        to.size += _write_size(to.start + to.size, 0xDB, count)
    return 0


cdef int _write_fields(Rows *to, tuple record) except -1:
    """A record's value and its four numbers."""
    value = record[0]
    if not PyBytes_CheckExact(value):
        raise TypeError("a value is bytes")
    cdef Py_ssize_t size = PyBytes_GET_SIZE(value)
    _make_room(to, 5 * HEAD_BYTES_MAX + size)
    to.size += _write_size(to.start + to.size, 0xC4, size)
    _write_plain(to, PyBytes_AS_STRING(value), size)
    _write_number(to, record[1])
    _write_number(to, record[2])
    _write_number(to, record[3])
    _write_number(to, record[4])
    return 0


cdef int _write_record(Rows *to, object record) except -1:
    """An array of its fields, or nothing where there is none."""
    if record is None:
        _make_room(to, 1)
        to.start[to.size] = 0xC0
        to.size += 1
        return 0
    _write_array(to, 5)
    return _write_fields(to, <tuple> record)


cdef class _Source:
    """Rows that are written from the first to the last, a piece at a time."""

    cdef Py_ssize_t at

    def take(self, Py_ssize_t bytes_max):
        """The next rows, up to the one that fills `bytes_max`; empty at the end."""
        cdef Rows to
        to.start = NULL
        to.size = to.room = 0
        try:
            while to.size < bytes_max and self.write_next(&to):
                self.at += 1
            return PyBytes_FromStringAndSize(<const char *> to.start, to.size)
        finally:
            PyMem_Free(to.start)

    cdef bint write_next(self, Rows *to) except -1:
        """Writes the row at `at`; false where there is none."""
        raise NotImplementedError


cdef class GroupRows(_Source):
    """`["group", revision, steps]` of consecutive groups, each step a key and its record.

    A group may hold most of the state: the end of a lease with all its keys. One that is larger
    than a history is long takes several rows of the same revision.

    What the key was before stands behind them where these groups name it for the first time; later
    it is what the change before made of it. So every value is written once.
    """

    cdef tuple groups
    cdef set known
    cdef Py_ssize_t step_at  # of a group that is written in part

    def __cinit__(self, tuple groups):
        self.groups = groups
        self.known = set()
        self.step_at = 0

    cdef bint write_next(self, Rows *to) except -1:
        if self.at >= len(self.groups):
            return False
        group = <tuple> self.groups[self.at]
        changes = <tuple> group[1]
        if <int64_t> group[2] > GROUP_BYTES_MAX:
            changes = self.take_part(changes)
        _write_array(to, 3)
        _make_room(to, 6 + HEAD_BYTES_MAX)
        _write_plain(to, b"\xa5group", 6)
        _write_number(to, group[0])
        _write_array(to, len(changes))
        for change in changes:
            key = (<tuple> change)[0]
            is_known = key in self.known
            _write_array(to, 2 if is_known else 3)
            _write_text(to, key)
            _write_record(to, (<tuple> change)[1])
            if not is_known:
                self.known.add(key)
                _write_record(to, (<tuple> change)[2])
        if self.step_at:
            self.at -= 1  # the caller goes on to the next group
        return True

    cdef tuple take_part(self, tuple changes):
        """The next steps of a large group, about GROUP_BYTES_MAX; `step_at` is 0 after the last."""
        cdef Py_ssize_t start = self.step_at
        cdef Py_ssize_t stop = start
        cdef int64_t size_bytes = 0
        while stop < len(changes) and size_bytes < GROUP_BYTES_MAX:
            key, record, previous = changes[stop]
            size_bytes += RECORD_OVERHEAD_BYTES + 4 * len(<str> key)
            for known in (record, previous):
                if known is not None:
                    size_bytes += PyBytes_GET_SIZE((<tuple> known)[0])
            stop += 1
        self.step_at = stop if stop < len(changes) else 0
        return changes[start:stop]


cdef class KeyRows(_Source):
    """`["key", key, value, numbers...]` of all keys, which come in runs."""

    cdef tuple runs
    cdef Py_ssize_t run_at
    cdef dict records

    def __cinit__(self, tuple runs, dict records):
        self.runs = runs
        self.records = records

    cdef bint write_next(self, Rows *to) except -1:
        while self.run_at < len(self.runs) and self.at == len(<list> self.runs[self.run_at]):
            self.run_at += 1
            self.at = 0
        if self.run_at == len(self.runs):
            return False
        key = (<list> self.runs[self.run_at])[self.at]
        _write_array(to, 7)
        _make_room(to, 4)
        _write_plain(to, b"\xa3key", 4)
        _write_text(to, key)
        _write_fields(to, <tuple> self.records[key])
        return True


# -- Reading the rows back. Owns what a well-formed row is: the bytes may come from
# another member, so nothing is taken for granted, and whatever is wrong is a ValueError.

cdef struct Reader:
    const uint8_t *data
    Py_ssize_t size
    Py_ssize_t at


cdef int _fail() except -1:
    raise ValueError("corrupt row in a state machine snapshot")


cdef const uint8_t *_take(Reader *rows, uint64_t count) except NULL:
    """The next bytes, all of which are there."""
    if count > <uint64_t> (rows.size - rows.at):
        _fail()
    rows.at += count
    return rows.data + rows.at - count


cdef uint64_t _read_wide(Reader *rows, int width) except? 0xFFFF:
    """A big-endian whole number."""
    cdef const uint8_t *data = _take(rows, width)
    cdef uint64_t number = 0
    cdef int i
    for i in range(width):
        number = (number << 8) | data[i]
    return number


cdef uint64_t _read_length(
    Reader *rows, uint8_t fix, uint8_t fix_max, uint8_t tag, int width
) except? 0xFFFF:
    """A length in the first byte, or behind one of the tags for `width` bytes and wider."""
    cdef uint8_t head = _take(rows, 1)[0]
    if fix and fix <= head <= (fix | fix_max):
        return head & fix_max
    while width <= 4:
        if head == tag:
            return _read_wide(rows, width)
        tag += 1
        width *= 2
    return _fail()


cdef object _read_number(Reader *rows):
    cdef uint8_t head = _take(rows, 1)[0]
    if head < 0x80:
        return head
    cdef uint64_t number = 0
    if not 0xCC <= head <= 0xCF:
        _fail()
    number = _read_wide(rows, 1 << (head - 0xCC))
    if number > INTEGER_MAX:
        _fail()
    return number


cdef object _read_text(Reader *rows, uint64_t *size):
    size[0] = _read_length(rows, 0xA0, 31, 0xD9, 1)
    return PyUnicode_DecodeUTF8(<const char *> _take(rows, size[0]), size[0], NULL)


cdef int _expect_array(Reader *rows, uint64_t count) except -1:
    if _read_length(rows, 0x90, 15, 0xDC, 2) != count:
        _fail()
    return 0


cdef object _read_fields(Reader *rows):
    """A record: its value and its four numbers."""
    cdef uint64_t size = _read_length(rows, 0, 0, 0xC4, 1)
    value = PyBytes_FromStringAndSize(<const char *> _take(rows, size), size)
    created, revision = _read_number(rows), _read_number(rows)
    version, lease = _read_number(rows), _read_number(rows)
    record = _make_leaf(Record, 5)
    _fill(record, 0, value)
    _fill(record, 1, created)
    _fill(record, 2, revision)
    _fill(record, 3, version)
    _fill(record, 4, lease)
    return record


cdef object _read_record(Reader *rows):
    """An array of a record's fields, or None where there is none."""
    if rows.at < rows.size and rows.data[rows.at] == 0xC0:
        rows.at += 1
        return None
    _expect_array(rows, 5)
    return _read_fields(rows)


cdef bint _begins(Reader *rows, const char *head, Py_ssize_t size) noexcept:
    """Whether the next row is of that kind, whose head is then taken."""
    if rows.size - rows.at < size or memcmp(rows.data + rows.at, head, size) != 0:
        return False
    rows.at += size
    return True


cdef Reader _open(bytes block, Py_ssize_t at):
    cdef Reader rows
    rows.data = <const uint8_t *> PyBytes_AS_STRING(block)
    rows.size = PyBytes_GET_SIZE(block)
    rows.at = at
    return rows


def read_groups(bytes block, Py_ssize_t at, dict known, list groups):
    """Adds the groups whose rows stand at `at`, and gives where the next row of another kind does.

    Args:
        known: What the groups before have made of their keys; brought up to date.

    Raises:
        ValueError: a row is damaged.
    """
    cdef Reader rows = _open(block, at)
    cdef uint64_t count, width, key_bytes, i
    cdef int64_t size_bytes
    while _begins(&rows, b"\x93\xa5group", 7):
        revision = _read_number(&rows)
        count = _read_length(&rows, 0x90, 15, 0xDC, 2)
        changes = []
        size_bytes = 0
        for i in range(count):
            width = _read_length(&rows, 0x90, 15, 0xDC, 2)
            key = _read_text(&rows, &key_bytes)
            record = _read_record(&rows)
            if width == 3:
                previous = _read_record(&rows)
            elif width == 2 and key in known:
                previous = known[key]
            else:
                _fail()
            known[key] = record
            change = _make_leaf(Change, 3)
            _fill(change, 0, key)
            _fill(change, 1, record)
            _fill(change, 2, previous)
            changes.append(change)
            size_bytes += RECORD_OVERHEAD_BYTES + len(<str> key)
            if record is not None:
                size_bytes += PyBytes_GET_SIZE((<tuple> record)[0])
            if previous is not None:
                size_bytes += PyBytes_GET_SIZE((<tuple> previous)[0])
        group = _make_leaf(ChangeGroup, 3)
        _fill(group, 0, revision)
        _fill(group, 1, _leave_alone(tuple(changes)))
        _fill(group, 2, size_bytes)
        groups.append(group)
    return rows.at


def read_keys(bytes block, Py_ssize_t at, state, list keys):
    """Adds the keys whose rows stand at `at`, and gives where the next row of another kind does.

    Args:
        state: `neuro.cluster.kv.state.State`; its leases are there already.
        keys: Brought up to date as well; the state's own order is made of it at the end.

    Raises:
        ValueError: a row is damaged.
    """
    cdef Reader rows = _open(block, at)
    cdef dict records = state.records
    cdef int64_t size_bytes = 0
    cdef uint64_t key_bytes
    while _begins(&rows, b"\x97\xa3key", 5):
        key = _read_text(&rows, &key_bytes)
        record = _read_fields(&rows)
        size_bytes += RECORD_OVERHEAD_BYTES + key_bytes + PyBytes_GET_SIZE((<tuple> record)[0])
        lease = (<tuple> record)[4]
        if lease:
            state.leases.attach(lease, key)
        records[key] = record
        keys.append(key)
    state.size_bytes += size_bytes
    return rows.at

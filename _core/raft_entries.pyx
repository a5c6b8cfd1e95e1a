# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""Fast codecs for Raft log entries, in peer messages and in the WAL.

Every member runs these three loops for every write. Unusual input falls back to the Python codecs
(`transport.codec` and `wal_format`), which report errors. Differential tests compare the two.
"""

from cpython.bytes cimport (
    PyBytes_AS_STRING,
    PyBytes_CheckExact,
    PyBytes_FromStringAndSize,
    PyBytes_GET_SIZE,
)
from cpython.list cimport PyList_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcpy

from neuro.util.invariants import check
from neuro.raft.types import Entry, EntryKind

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void *)

cdef tuple _kinds = tuple(EntryKind)
cdef int64_t CONFIGURATION = EntryKind.CONFIGURATION
check([int(kind) for kind in _kinds] == list(range(len(_kinds))), "entry kinds must be numbered from 0")

cdef int64_t INDEX_MAX = (<uint64_t> 1 << 63) - 1


def read_entries(list value):
    """Decode entries from `[first index, term, kind, data, term, kind, data, ...]`.

    Returns None for anything unusual, including configuration entries.
    """
    cdef Py_ssize_t count = (PyList_GET_SIZE(value) - 1) // 3
    cdef Py_ssize_t at
    cdef int64_t first, kind
    cdef int64_t term = -1
    cdef list found
    if count < 1 or PyList_GET_SIZE(value) != 3 * count + 1 or type(value[0]) is not int:
        return None
    try:
        first = value[0]
    except OverflowError:
        return None
    if first < 1 or first > INDEX_MAX - count:
        return None
    found = []
    for at in range(count):
        raw_term, raw_kind, data = value[3 * at + 1], value[3 * at + 2], value[3 * at + 3]
        if type(raw_term) is not int or type(raw_kind) is not int or not PyBytes_CheckExact(data):
            return None
        try:
            term, kind = raw_term, raw_kind
        except OverflowError:
            return None
        if term < 0 or not 0 <= kind < len(_kinds) or kind == CONFIGURATION:
            return None
        entry = Entry(first + at, term, _kinds[kind], data)
        # Entries hold only numbers and bytes, so the garbage collector need not scan the log.
        PyObject_GC_UnTrack(<void *> entry)
        found.append(entry)
    return tuple(found)


def pack_entries(tuple entries):
    """Flatten consecutive entries into the list that `read_entries` decodes."""
    cdef list flat = []
    cdef int64_t expected
    if not entries:
        return flat
    expected = entries[0].index
    flat.append(expected)
    for entry in entries:
        check(entry.index == expected, "appended entries must have consecutive indexes")
        expected += 1
        flat += (entry.term, int(entry.kind), entry.data)
    return flat


cdef inline void _store(uint8_t *to, uint64_t value, Py_ssize_t size) noexcept nogil:
    """Write a little-endian integer of `size` bytes."""
    cdef Py_ssize_t i
    for i in range(size):
        to[i] = <uint8_t> (value >> (8 * i))


cdef Py_ssize_t RECORD_HEAD = 22
"""Size of a WAL record header: length, record kind, index, term and entry kind."""


def encode_entries(list records, Py_ssize_t start):
    """Encode WAL records for `records[start:]`, stopping at the first that is not an entry.

    Returns:
        The encoded bytes and the number of entries.
    """
    cdef Py_ssize_t stop = start
    cdef Py_ssize_t size_bytes = 0
    cdef Py_ssize_t data_bytes, at
    cdef uint8_t *to
    while stop < PyList_GET_SIZE(records) and type(records[stop]) is Entry:
        size_bytes += RECORD_HEAD + len(<bytes> records[stop].data)
        stop += 1
    encoded = PyBytes_FromStringAndSize(NULL, size_bytes)
    to = <uint8_t *> PyBytes_AS_STRING(encoded)
    for at in range(start, stop):
        entry = records[at]
        data = entry.data
        data_bytes = PyBytes_GET_SIZE(data)
        _store(to, <uint64_t> (data_bytes + RECORD_HEAD - 5), 4)
        to[4] = 1
        _store(to + 5, entry.index, 8)
        _store(to + 13, entry.term, 8)
        to[21] = <uint8_t> <int> entry.kind
        memcpy(to + RECORD_HEAD, PyBytes_AS_STRING(data), data_bytes)
        to += RECORD_HEAD + data_bytes
    return encoded, stop - start

# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""Log entries on their way: from and to the plain values of a message, and to the log on disk.

Owns the three loops over entries that every member runs for every write. Never decides what is
well formed: what is out of the ordinary is left to `transport.codec` and `wal_format`, which say
the same in Python and give reasons. Tests hold the two equal.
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

from neuro.invariants import check
from neuro.raft.types import Entry, EntryKind

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void *)

cdef tuple _kinds = tuple(EntryKind)
cdef int64_t CONFIGURATION = EntryKind.CONFIGURATION
check([int(kind) for kind in _kinds] == list(range(len(_kinds))), "entry kinds must be numbered from 0")

cdef int64_t INDEX_MAX = (<uint64_t> 1 << 63) - 1


def read_entries(list value):
    """The entries in `[first index, term, kind, data, term, kind, data, ...]`.

    None where anything is out of the ordinary, configurations included.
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
        given, said, data = value[3 * at + 1], value[3 * at + 2], value[3 * at + 3]
        if type(given) is not int or type(said) is not int or not PyBytes_CheckExact(data):
            return None
        try:
            term, kind = given, said
        except OverflowError:
            return None
        if term < 0 or not 0 <= kind < len(_kinds) or kind == CONFIGURATION:
            return None
        entry = Entry(first + at, term, _kinds[kind], data)
        # It holds numbers and bytes: the collector need not walk a log again and again.
        PyObject_GC_UnTrack(<void *> entry)
        found.append(entry)
    return tuple(found)


def pack_entries(tuple entries):
    """Reverse of `read_entries`, for any entries without gaps."""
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
    """A little-endian whole number."""
    cdef Py_ssize_t i
    for i in range(size):
        to[i] = <uint8_t> (value >> (8 * i))


cdef Py_ssize_t RECORD_HEAD = 22
"""Length, kind of record, index, term, kind of entry."""


def encode_entries(list records, Py_ssize_t start):
    """The log's records of the entries in `records` from `start` on, up to what is no entry.

    Returns:
        Their bytes, and how many they are.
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

# cython: language_level=3, binding=True, auto_pickle=False
"""The Raft log's entries after the last compacted position, with an index of terms and sizes.

The index is a C array, so term lookups, size queries and binary searches read no Python object.
`neuro.raft.log` tracks what is committed or durable. raft_log_index.pyi documents the interface.

Source: Ongaro's dissertation, sections 3.5 and 5.1.
"""

cimport cython
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.stdint cimport int64_t
from libc.string cimport memmove

from neuro.util.invariants import check

cdef enum:
    OVERHEAD_BYTES = 16

ENTRY_OVERHEAD_BYTES = OVERHEAD_BYTES

# Neither field decreases along the log.
ctypedef struct Row:
    int64_t term
    int64_t total_bytes  # prefix sum of the sizes, including this entry


cdef inline int require(bint condition, str message) except -1:
    """Like `check`, but without a Python call if the condition holds."""
    if not condition:
        check(False, message)
    return 0


@cython.final
cdef class LogStore:
    cdef readonly int64_t base_index, last_index
    cdef list held  # held[i] has the log index base_index + i + 1
    cdef Row *rows  # rows[i] has the log index base_index + i, so rows[0] is the base
    cdef Py_ssize_t row_capacity
    # The last slice is cached, because the disk writer and each peer request the same one.
    cdef tuple cached_slice
    cdef Py_ssize_t cached_start

    def __cinit__(self, entries=(), int64_t base_index=0, int64_t base_term=0):
        self.reset(base_index, base_term)
        self.append(entries)

    def __dealloc__(self):
        PyMem_Free(self.rows)

    def term_at(self, int64_t index):
        if self.base_index <= index <= self.last_index:
            return self.rows[index - self.base_index].term
        return None

    def append(self, entries):
        cdef int64_t index, term, data_bytes
        cdef Py_ssize_t last
        for entry in entries:
            index, term, data_bytes = entry.index, entry.term, len(entry.data)
            last = len(self.held)
            require(index > 0 and index - 1 == self.last_index,
                    "entries follow each other without a gap")
            require(term >= self.rows[last].term, "terms never decrease along the log")
            if last + 1 == self.row_capacity:
                self.resize_rows()
            self.held.append(entry)
            self.rows[last + 1] = Row(
                term, self.rows[last].total_bytes + data_bytes + OVERHEAD_BYTES)
            self.last_index = index

    def truncate_from(self, int64_t index):
        require(index > self.base_index and index - 1 <= self.last_index,
                "truncation lies within the log")
        del self.held[index - self.base_index - 1:]
        self.last_index = index - 1
        self.cached_slice = ()

    def compact(self, int64_t index):
        require(self.base_index <= index <= self.last_index, "compaction lies within the log")
        cdef Py_ssize_t count = index - self.base_index
        del self.held[:count]
        memmove(self.rows, self.rows + count, (len(self.held) + 1) * sizeof(Row))
        self.base_index = index
        self.cached_slice = ()
        self.resize_rows()

    def reset(self, int64_t index, int64_t term):
        require(index >= 0, "a log index is not negative")
        self.held = []
        self.base_index = self.last_index = index
        self.cached_slice = ()
        self.resize_rows()
        self.rows[0] = Row(term, 0)

    def entries(self, int64_t low, int64_t high, int64_t bytes_max):
        require(low > self.base_index and high <= self.last_index, "slice lies within the log")
        if low > high:
            return ()
        cdef Py_ssize_t start = low - self.base_index - 1, stop = high - self.base_index
        cdef int64_t before = self.rows[start].total_bytes
        if self.rows[stop].total_bytes - before > bytes_max:
            stop = max(self.find_total(before + bytes_max + 1, stop) - 1, start + 1)
        if start != self.cached_start or stop - start != len(self.cached_slice):
            self.cached_slice, self.cached_start = tuple(self.held[start:stop]), start
        return self.cached_slice

    def size_bytes(self, int64_t low, int64_t high):
        require(low > self.base_index and high <= self.last_index, "range lies within the log")
        if low > high:
            return 0
        return (self.rows[high - self.base_index].total_bytes
                - self.rows[low - self.base_index - 1].total_bytes)

    def count_ending_at(self, int64_t high, int64_t bytes_max):
        require(self.base_index <= high <= self.last_index, "range lies within the log")
        cdef Py_ssize_t stop = high - self.base_index
        return stop - self.find_total(self.rows[stop].total_bytes - max(bytes_max, 0), stop)

    def last_with_term_at_most(self, int64_t index, int64_t term):
        cdef int64_t middle, low = self.base_index, high = min(index, self.last_index)
        while low < high:
            middle = high - (high - low) // 2
            if self.rows[middle - self.base_index].term <= term:
                low = middle
            else:
                high = middle - 1
        return low

    cdef Py_ssize_t find_total(self, int64_t total_bytes, Py_ssize_t high) noexcept:
        """Return the first row whose prefix sum reaches `total_bytes`, but at most `high`."""
        cdef Py_ssize_t middle, low = 0
        while low < high:
            middle = (low + high) // 2
            if self.rows[middle].total_bytes < total_bytes:
                low = middle + 1
            else:
                high = middle
        return low

    cdef int resize_rows(self) except -1:
        """Grow or shrink the array to twice the number of rows in use."""
        cdef Py_ssize_t capacity = 2 * (len(self.held) + 1)
        cdef Row *rows = <Row *>PyMem_Realloc(self.rows, capacity * sizeof(Row))
        if rows == NULL:
            raise MemoryError()
        self.rows, self.row_capacity = rows, capacity
        return 0

# Named tuples of plain values: records, changes and their groups, of which a state has millions.
# Owns how they are made: in one step, and out of sight of the collector of garbage.

from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void *)

cdef extern from *:
    """
    static PyObject *nc_begin_tuple(PyObject *type, Py_ssize_t size) {
        return ((PyTypeObject *) type)->tp_alloc((PyTypeObject *) type, size);
    }
    """
    object nc_begin_tuple(object, Py_ssize_t)


cdef inline object _leave_alone(object value):
    """The value, which the collector of garbage need not look at: it is in no cycle, ever.

    A state of a million keys is otherwise walked again and again, for nothing.
    """
    PyObject_GC_UnTrack(<void *> value)
    return value


cdef inline object _make_leaf(object kind, Py_ssize_t size):
    """A named tuple of plain values, or of others like it; `_fill` has to set each of them.

    Made as `tuple.__new__` makes it, without the tuple that this would copy.
    """
    return _leave_alone(nc_begin_tuple(kind, size))


cdef inline void _fill(object leaf, Py_ssize_t at, object value) noexcept:
    Py_INCREF(value)
    PyTuple_SET_ITEM(leaf, at, value)


# -- Whole numbers and lengths as msgpack writes them, each in the fewest bytes. Owns nothing else: a
# caller has made the room, and knows what it writes.

from libc.stdint cimport uint8_t, uint64_t


cdef Py_ssize_t _pack_number(uint8_t *to, uint64_t value) noexcept nogil:
    """A whole number as msgpack has it, in the fewest bytes; how many."""
    cdef Py_ssize_t count, i
    if value < 0x80:
        to[0] = <uint8_t> value
        return 1
    count = 1 if value <= 0xFF else 2 if value <= 0xFFFF else 4 if value <= 0xFFFFFFFFULL else 8
    to[0] = 0xCC if count == 1 else 0xCD if count == 2 else 0xCE if count == 4 else 0xCF
    for i in range(count):
        to[1 + i] = <uint8_t> (value >> (8 * (count - 1 - i)))
    return 1 + count


cdef Py_ssize_t _write_size(
    uint8_t *to, uint8_t tag, Py_ssize_t size
) noexcept nogil:
    """A length behind the narrowest of a tag for 1, 2 or 4 bytes; how many bytes."""
    cdef Py_ssize_t count, i
    count = 1 if size <= 0xFF else 2 if size <= 0xFFFF else 4
    to[0] = tag if count == 1 else tag + 1 if count == 2 else tag + 2
    for i in range(count):
        to[1 + i] = <uint8_t> (size >> (8 * (count - 1 - i)))
    return 1 + count

# cython: language_level=3, binding=True
"""Binding of the HTTP caching rules in zig/src/http/caching.

It converts between Python values and `nc_value` arrays, and knows no rule.
zig/src/engine/caching_abi.zig lists the rules, and `neuro.engine.http` has typed wrappers for them.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_AsUTF8, PyUnicode_DecodeASCII
from libc.stdint cimport INT64_MIN, UINT64_MAX, int64_t, uint8_t, uint64_t

from neuro._core.slab cimport NC_OK, caching_call, nc_status


cdef extern from "neurocache.h" nogil:
    enum:
        NC_NOT_FOUND
        NC_NO_SPACE
        NC_VALUE_NONE
        NC_VALUE_BOOLEAN
        NC_VALUE_SIGNED
        NC_VALUE_UNSIGNED
        NC_VALUE_FLOAT
        NC_VALUE_BYTES
        NC_VALUE_TEXT
        NC_VALUE_TUPLE
        NC_VALUE_HEADERS

    ctypedef struct nc_value:
        uint64_t kind
        uint64_t length
        int64_t as_signed
        uint64_t as_unsigned
        double as_float
        const char *as_bytes

from neuro.engine.http.headers import Headers


cdef enum:
    # The first attempt uses the stack, which is enough for ordinary messages.
    STACK_WORDS = 4096
    BUFFER_BYTES_MAX = 256 << 20


cdef struct Arguments:
    nc_value *values
    size_t count
    size_t capacity


cdef bint encode(Arguments *out, object item) except -1:
    """Append `item`, or return False if it does not fit. Byte strings are borrowed."""
    if out.count == out.capacity:
        return False
    cdef nc_value *value = &out.values[out.count]
    out.count += 1
    value.length = 0
    if isinstance(item, bytes):
        value.kind = NC_VALUE_BYTES
        value.length = PyBytes_GET_SIZE(item)
        value.as_bytes = PyBytes_AS_STRING(item)
    elif isinstance(item, (tuple, list, frozenset)) or type(item) is Headers:
        value.kind = NC_VALUE_TUPLE
        for member in item:
            value.length += 1
            if not encode(out, member):
                return False
    elif item is None:
        value.kind = NC_VALUE_NONE
    elif item is True or item is False:
        value.kind = NC_VALUE_BOOLEAN
        value.as_unsigned = item is True
    elif isinstance(item, float):
        value.kind = NC_VALUE_FLOAT
        value.as_float = item
    elif not isinstance(item, int):
        raise TypeError(f"cannot pass a {type(item).__name__} to a caching rule")
    elif item < 0:
        value.kind = NC_VALUE_SIGNED
        value.as_signed = item if item > INT64_MIN else INT64_MIN
    else:
        value.kind = NC_VALUE_UNSIGNED
        value.as_unsigned = item if item < UINT64_MAX else UINT64_MAX
    return True


cdef object decode(const nc_value **cursor):
    """Return the value at `cursor`, and advance past it."""
    cdef const nc_value *value = cursor[0]
    cursor[0] += 1
    if value.kind == NC_VALUE_BYTES:
        return PyBytes_FromStringAndSize(value.as_bytes, value.length)
    if value.kind == NC_VALUE_TUPLE or value.kind == NC_VALUE_HEADERS:
        members = [decode(cursor) for _ in range(value.length)]
        return tuple(members) if value.kind == NC_VALUE_TUPLE else Headers(members)
    if value.kind == NC_VALUE_TEXT:
        return PyUnicode_DecodeASCII(value.as_bytes, value.length, NULL)
    if value.kind == NC_VALUE_BOOLEAN:
        return value.as_unsigned != 0
    if value.kind == NC_VALUE_SIGNED:
        return value.as_signed
    if value.kind == NC_VALUE_UNSIGNED:
        return value.as_unsigned
    if value.kind == NC_VALUE_FLOAT:
        return value.as_float
    return None


cdef object TOO_SMALL = object()


cdef object attempt(str name, tuple arguments, void *buffer, size_t size):
    """Call a rule with the arguments in 1/4 of `buffer`, and the rest as its scratch memory."""
    cdef Arguments encoded = Arguments(<nc_value *>buffer, 0, size // 4 // sizeof(nc_value))
    cdef const nc_value *result = NULL
    for argument in arguments:
        if not encode(&encoded, argument):
            return TOO_SMALL
    cdef nc_status status = caching_call(
        PyUnicode_AsUTF8(name), encoded.values, encoded.count,
        <uint8_t *>buffer + size // 4, size - size // 4, <const void **>&result)
    if status == NC_OK:
        return decode(&result)
    if status == NC_NO_SPACE:
        return TOO_SMALL
    if status == NC_NOT_FOUND:
        raise LookupError(f"unknown caching rule `{name}`")
    raise TypeError(f"the arguments do not match the signature of the caching rule `{name}`")


def call_caching_rule(str name not None, *arguments):
    """Call a function of zig/src/engine/caching_abi.zig by its name, and return its result.

    Raises:
        LookupError: There is no such function.
        TypeError: The arguments do not match its signature.
        MemoryError: It needs more than 256 MiB.
    """
    cdef uint64_t stack[STACK_WORDS]
    cdef size_t size = sizeof(stack)
    cdef void *buffer
    result = attempt(name, arguments, stack, size)
    while result is TOO_SMALL:
        size *= 4
        buffer = PyMem_Malloc(size) if size <= BUFFER_BYTES_MAX else NULL
        if buffer == NULL:
            raise MemoryError(f"cannot allocate {size} bytes for the caching rule `{name}`")
        try:
            result = attempt(name, arguments, buffer, size)
        finally:
            PyMem_Free(buffer)
    return result

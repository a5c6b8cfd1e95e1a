# Binding of `nc_call`, through which neuro.abi calls the functions of zig/src/interface.

from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.unicode cimport PyUnicode_AsUTF8

cdef enum:
    # The first attempt uses the stack, which is enough for ordinary messages.
    CALL_STACK_WORDS = 4096
    CALL_BUFFER_BYTES_MAX = 256 << 20

cdef bytes ENCODED_NONE = b"\xc0"


cdef bytes attempt_call(str name, size_t engine, bytes arguments, void *buffer, size_t size):
    """Call a function with `buffer` as its working memory. Returns None if that is too small."""
    cdef const uint8_t *result = NULL
    cdef uint64_t length = 0
    cdef nc_status status = nc_call(
        PyUnicode_AsUTF8(name), <nc_engine *>engine, bytes_of(arguments), len(arguments),
        <uint8_t *>buffer, size, &result, &length)
    if status == NC_OK:
        return PyBytes_FromStringAndSize(<const char *>result, length)
    if status == NC_NO_MEMORY:
        return None
    if status == NC_WRONG_STATE:
        return ENCODED_NONE
    if status == NC_NOT_FOUND:
        raise LookupError(f"the engine has no function `{name}`")
    raise TypeError(f"the engine's function `{name}` does not accept these arguments")


def call_function(str name not None, size_t engine, bytes arguments not None):
    """Call a function by its name, with its arguments and its result in msgpack.

    `engine` is an `nc_engine *`, or 0. The result is nil if that engine has stopped.

    Raises:
        LookupError: There is no such function.
        TypeError: It does not accept the arguments.
        MemoryError: It needs more than 256 MiB.
    """
    cdef uint64_t stack[CALL_STACK_WORDS]
    cdef size_t size = sizeof(stack)
    cdef void *buffer
    result = attempt_call(name, engine, arguments, stack, size)
    while result is None:
        size *= 4
        buffer = PyMem_Malloc(size) if size <= CALL_BUFFER_BYTES_MAX else NULL
        if buffer == NULL:
            raise MemoryError(f"cannot allocate {size} bytes for the engine's function `{name}`")
        try:
            result = attempt_call(name, engine, arguments, buffer, size)
        finally:
            PyMem_Free(buffer)
    return result

# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""Frame codec: a 4-byte big-endian length, then one msgpack map or JSON object.

Every Raft message and client command passes through it. It does no I/O. Input is untrusted, so each
length is checked against the limits and the available bytes before it is used.

`tests.wire.reference_frame` is the Python reference implementation. Differential tests compare the
two, including their errors.

Source: The msgpack specification, RFC 8259 (JSON) and RFC 3629 (UTF-8).
"""

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.dict cimport PyDict_Next, PyDict_SetItem, PyDict_Size
from cpython.list cimport PyList_GET_SIZE, PyList_New, PyList_SET_ITEM
from cpython.mem cimport PyMem_Free, PyMem_Realloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_INCREF, Py_XDECREF
from libc.math cimport isfinite
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy

import json

from neuro.errors import FrameError, FrameMalformed, FrameTooLarge, FrameTruncated

cdef extern from "Python.h":
    object PyUnicode_DecodeUTF8(const char *text, Py_ssize_t size, const char *errors)
    const char *PyUnicode_AsUTF8AndSize(object text, Py_ssize_t *size) except NULL
    bint PyUnicode_IS_COMPACT_ASCII(object text)
    void *PyUnicode_DATA(object text)
    Py_ssize_t PyUnicode_GET_LENGTH(object text)
    int64_t PyLong_AsLongLongAndOverflow(object number, int *overflow) except? -1
    uint64_t PyLong_AsUnsignedLongLong(object number) except? 0xffffffffffffffff
    int _PyBytes_Resize(PyObject **buffer, Py_ssize_t size) except -1

cdef Py_ssize_t HEADER = 4

HEADER_BYTES = HEADER
MSGPACK = "msgpack"
JSON = "json"

# Raft appends and snapshot chunks are far below 16 MiB, so a larger length is not from a peer.
FRAME_BYTES_MAX = 16 * 1024 * 1024
# Messages nest 4 or 5 levels deep. A limit of 32 keeps recursion well within the C stack.
DEPTH_MAX = 32
# Total container items per frame. This bounds the memory that many small items expand to.
ITEM_COUNT_MAX = 262_144
# By default, one string or binary may fill a frame.
STRING_BYTES_MAX = FRAME_BYTES_MAX

cdef object _msgpack_name = MSGPACK
cdef object _json_name = JSON


cdef class _Limits:
    """Size and count limits shared by the encoder and the decoder. Each must be at least 1."""

    cdef readonly Py_ssize_t frame_bytes_max
    cdef readonly Py_ssize_t depth_max
    cdef readonly Py_ssize_t item_count_max
    cdef readonly Py_ssize_t string_bytes_max

    def __init__(
        self,
        *,
        Py_ssize_t frame_bytes_max=FRAME_BYTES_MAX,
        Py_ssize_t depth_max=DEPTH_MAX,
        Py_ssize_t item_count_max=ITEM_COUNT_MAX,
        Py_ssize_t string_bytes_max=STRING_BYTES_MAX,
    ):
        if not 1 <= frame_bytes_max <= 0xFFFFFFFF:
            raise ValueError("frame_bytes_max must be from 1 to 4294967295")
        if not 1 <= depth_max <= 512:
            raise ValueError("depth_max must be from 1 to 512")
        if item_count_max < 1 or string_bytes_max < 1:
            raise ValueError("item_count_max and string_bytes_max must be at least 1")
        self.frame_bytes_max = frame_bytes_max
        self.depth_max = depth_max
        self.item_count_max = item_count_max
        self.string_bytes_max = string_bytes_max


cdef object malformed(str reason, uint64_t offset):
    text = f"{reason.replace('_', ' ')} at byte {offset}"
    return FrameMalformed(text, reason=reason, offset=offset)


cdef object too_large(Py_ssize_t size_bytes, Py_ssize_t bytes_max, uint64_t offset):
    return FrameTooLarge(
        f"a frame of {size_bytes} bytes exceeds the limit of {bytes_max}",
        reason="frame_too_large",
        offset=offset,
        size_bytes=size_bytes,
        bytes_max=bytes_max,
    )


include "parts/frame_msgpack.pxi"

# -- JSON payloads. The standard library parses and serializes them. This code rejects what it would
# accept: excess depth or items, lone surrogates, duplicate keys, NaN and oversized integers.


cdef object read_json(
    _Limits limits, const uint8_t *payload, Py_ssize_t length, uint64_t base
):
    """Parse a payload that consists of exactly one JSON object.

    Syntax and limit errors have an exact offset. Semantic errors (duplicate key, number out of
    range) have the payload's offset, because the standard library does not report a position.
    """
    cdef str text
    try:
        text = PyUnicode_DecodeUTF8(<const char *>payload, length, NULL)
    except UnicodeDecodeError as error:
        raise malformed("utf8_invalid", base + <Py_ssize_t>error.start) from None
    scan_json(limits, payload, length, base)
    try:
        message, end = _json_decoder.raw_decode(text)
    except json.JSONDecodeError as error:
        raise malformed("json_malformed", base + utf8_size(text[: error.pos])) from None
    except _SemanticError as error:
        raise malformed(error.args[0], base) from None
    if end != len(text):
        raise malformed("trailing_bytes", base + utf8_size(text[:end]))
    return message


cdef uint64_t utf8_size(str text):
    return len(text.encode())


class _SemanticError(Exception):
    """Well-formed JSON that the protocol rejects. The argument is the reason code."""


def _object_from_pairs(pairs):
    items = dict(pairs)
    if len(items) != len(pairs):
        raise _SemanticError("key_duplicate")
    return items


def _integer_from_digits(digits):
    if len(digits) > 20:  # longer than any 64-bit integer; avoids a costly conversion
        raise _SemanticError("integer_range")
    number = int(digits)
    if not -0x8000000000000000 <= number <= 0xFFFFFFFFFFFFFFFF:
        raise _SemanticError("integer_range")
    return number


def _float_from_digits(digits):
    number = float(digits)
    if not isfinite(number):
        raise _SemanticError("number_not_finite")
    return number


def _reject_constant(name):
    raise _SemanticError("number_not_finite")


_json_decoder = json.JSONDecoder(
    object_pairs_hook=_object_from_pairs,
    parse_int=_integer_from_digits,
    parse_float=_float_from_digits,
    parse_constant=_reject_constant,
)
_json_encoder = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":")
)


cdef int scan_json(
    _Limits limits, const uint8_t *payload, Py_ssize_t length, uint64_t base
) except -1:
    """Enforce the limits before the parser allocates. Items are commas plus containers.

    This scan recognizes only strings, brackets and commas. The parser checks the syntax.
    """
    cdef Py_ssize_t at = 0, depth = 0, items = 0, end
    cdef uint8_t byte
    while at < length:
        byte = payload[at]
        if byte == c'"':
            end = skip_json_string(payload, at + 1, length, base)
            if end - at - 1 > limits.string_bytes_max:
                raise malformed("string_too_long", base + at)
            at = end
        elif byte == c"{" or byte == c"[" or byte == c",":
            if byte != c",":
                depth += 1
                if depth > limits.depth_max:
                    raise malformed("depth_exceeded", base + at)
            items += 1
            if items > limits.item_count_max:
                raise malformed("too_many_items", base + at)
        elif byte == c"}" or byte == c"]":
            depth -= 1
        at += 1
    return 0


cdef Py_ssize_t skip_json_string(
    const uint8_t *payload, Py_ssize_t at, Py_ssize_t length, uint64_t base
) except -1:
    """Return the index of a string's closing quote, or `length` if there is none.

    Rejects lone surrogates, which could not be encoded again (RFC 8259 section 8.2).
    """
    cdef int unit
    while at < length and payload[at] != c'"':
        if payload[at] != c"\\":
            at += 1
            continue
        unit = utf16_unit(payload, at, length)
        if unit >> 11 != 0x1B:  # not D800 to DFFF
            at += 2
            continue
        if unit >= 0xDC00 or utf16_unit(payload, at + 6, length) >> 10 != 0x37:
            raise malformed("utf8_invalid", base + at)
        at += 12
    return at if at < length else length


cdef int utf16_unit(const uint8_t *payload, Py_ssize_t at, Py_ssize_t length) noexcept nogil:
    r"""Return the value of the `\uXXXX` escape at `at`, or 0 if there is none."""
    cdef int number = 0, index
    cdef uint8_t digit
    if length - at < 6 or payload[at] != c"\\" or payload[at + 1] != c"u":
        return 0
    for index in range(2, 6):
        digit = payload[at + index]
        if c"0" <= digit <= c"9":
            number = number << 4 | (digit - c"0")
        elif c"a" <= digit | 0x20 <= c"f":
            number = number << 4 | ((digit | 0x20) - c"a" + 10)
        else:
            return 0
    return number


cdef object write_json(_Limits limits, object message):
    cdef Py_ssize_t length
    cdef const char *text
    cdef uint8_t *to
    check_json(message, 1, limits.depth_max)
    printed = _json_encoder.encode(message)
    text = PyUnicode_AsUTF8AndSize(printed, &length)
    if length > limits.frame_bytes_max:
        raise too_large(length, limits.frame_bytes_max, 0)
    scan_json(limits, <const uint8_t *>text, length, HEADER)
    frame = PyBytes_FromStringAndSize(NULL, HEADER + length)
    to = <uint8_t *>PyBytes_AS_STRING(frame)
    store_big_endian(to, length, 4)
    memcpy(to + HEADER, text, length)
    return frame


cdef int check_json(object value, Py_ssize_t depth, Py_ssize_t depth_max) except -1:
    """Reject values that JSON cannot represent or that the encoder would silently change."""
    cdef str error = None
    if value is None or value is True or value is False:
        return 0
    if isinstance(value, str):
        error = "utf8_invalid" if has_surrogate(value) else None
    elif isinstance(value, int):
        if not -0x8000000000000000 <= value <= 0xFFFFFFFFFFFFFFFF:
            error = "integer_range"
    elif isinstance(value, float):
        error = None if isfinite(value) else "number_not_finite"
    elif isinstance(value, (dict, list, tuple)):
        if depth > depth_max:
            error = "depth_exceeded"
        elif isinstance(value, dict):
            for key, item in (<dict>value).items():
                if not isinstance(key, str):
                    raise malformed("key_not_string", HEADER)
                check_json(key, depth, depth_max)
                check_json(item, depth + 1, depth_max)
        else:
            for item in value:
                check_json(item, depth + 1, depth_max)
    else:
        error = "type_unsupported"
    if error is not None:
        raise malformed(error, HEADER)
    return 0


cdef bint has_surrogate(object value) except -1:
    cdef Py_ssize_t length
    try:
        PyUnicode_AsUTF8AndSize(value, &length)
    except UnicodeEncodeError:
        return True
    return False


@cython.final
cdef class FrameDecoder(_Limits):
    """Incremental frame decoder: call `feed`, then iterate.

    Complete frames are decoded in place. A frame that spans chunks is copied once. The first error
    is permanent, because the next frame boundary is lost: earlier messages are delivered, and then
    every call raises that error.
    """

    cdef bytes _chunk
    cdef Py_ssize_t _at  # first unread byte of _chunk
    cdef uint8_t *_partial  # buffer for an incomplete frame
    cdef Py_ssize_t _partial_size
    cdef Py_ssize_t _partial_capacity
    cdef uint64_t _base  # stream offset of the first byte of _partial, else of _chunk[_at]
    cdef object _fault

    def __cinit__(self):
        self._partial = NULL
        self._partial_size = self._partial_capacity = 0
        self._chunk = b""
        self._at = 0
        self._base = 0
        self._fault = None

    def __dealloc__(self):
        PyMem_Free(self._partial)

    @property
    def pending_bytes(self):
        """The number of bytes fed but not yet delivered as messages."""
        return self._partial_size + PyBytes_GET_SIZE(self._chunk) - self._at

    @property
    def error(self):
        """The error that stopped the decoder, or None."""
        return self._fault

    def feed(self, data):
        """Add bytes from the stream. `bytes` are kept by reference; other buffers are copied.

        Raises:
            FrameError: The decoder has already failed.
        """
        if self._fault is not None:
            raise self._stored_error()
        cdef bytes chunk = data if type(data) is bytes else bytes(data)
        if self._at < PyBytes_GET_SIZE(self._chunk):
            # Rare: the caller fed more data before consuming all messages.
            chunk = self._chunk[self._at:] + chunk
        self._chunk = chunk
        self._at = 0

    def finish(self):
        """Signal the end of the stream.

        Raises:
            FrameError: The stream ended inside a frame, or the decoder has already failed.
        """
        if self._fault is not None:
            raise self._stored_error()
        if self.pending_bytes:
            raise self._poison(
                FrameTruncated(
                    "the stream ended inside a frame",
                    reason="frame_truncated",
                    offset=self._base + self.pending_bytes,
                    missing_bytes=self._missing_bytes(),
                )
            )

    def __iter__(self):
        return self

    def __next__(self):
        """Return the next message and its encoding.

        Raises:
            StopIteration: The next frame is incomplete; feed more data and iterate again.
            FrameError: The stream is malformed.
        """
        if self._fault is not None:
            raise self._stored_error()
        try:
            return self._read_partial() if self._partial_size else self._read_complete()
        except FrameError as error:
            raise self._poison(error) from None

    cdef object _read_complete(self):
        cdef const uint8_t *start = <const uint8_t *>PyBytes_AS_STRING(self._chunk) + self._at
        cdef Py_ssize_t available = PyBytes_GET_SIZE(self._chunk) - self._at
        cdef Py_ssize_t length
        cdef object message
        if available >= HEADER:
            length = self._check_length(start)
            if available - HEADER >= length:
                message = self._read(start, length)
                self._at += HEADER + length
                self._base += HEADER + length
                if self._at == PyBytes_GET_SIZE(self._chunk):
                    self._chunk = b""
                    self._at = 0
                return message
        if available:
            self._keep(available)
        raise StopIteration

    cdef object _read_partial(self):
        cdef Py_ssize_t missing, available, length
        cdef object message
        while True:
            if self._partial_size < HEADER:
                missing = HEADER - self._partial_size
            else:
                length = self._check_length(self._partial)
                missing = HEADER + length - self._partial_size
                if missing == 0:
                    break
            available = PyBytes_GET_SIZE(self._chunk) - self._at
            self._keep(missing if missing < available else available)
            if available < missing:
                raise StopIteration
        message = self._read(self._partial, length)
        self._base += HEADER + length
        self._partial_size = 0
        if self._partial_capacity > 65536:  # do not keep a large frame's buffer
            PyMem_Free(self._partial)
            self._partial = NULL
            self._partial_capacity = 0
        return message

    cdef Py_ssize_t _check_length(self, const uint8_t *start) except -1:
        cdef Py_ssize_t length = <Py_ssize_t>load_big_endian(start, 4)
        if length > self.frame_bytes_max:
            raise too_large(length, self.frame_bytes_max, self._base)
        if length == 0:
            raise malformed("frame_empty", self._base)
        return length

    cdef int _keep(self, Py_ssize_t count) except -1:
        """Move `count` bytes from the chunk to the partial frame.

        The buffer grows with the bytes received, not with the declared length, so that a 4-byte
        header cannot allocate 16 MiB.
        """
        cdef Py_ssize_t size = self._partial_size + count
        cdef Py_ssize_t capacity = self._partial_capacity
        cdef void *grown
        if size > capacity:
            capacity = max(size, min(2 * capacity, HEADER + self.frame_bytes_max), 64)
            grown = PyMem_Realloc(self._partial, capacity)
            if grown == NULL:
                raise MemoryError
            self._partial = <uint8_t *>grown
            self._partial_capacity = capacity
        memcpy(self._partial + self._partial_size, PyBytes_AS_STRING(self._chunk) + self._at, count)
        self._partial_size = size
        self._at += count
        if self._at == PyBytes_GET_SIZE(self._chunk):
            self._chunk = b""
            self._at = 0
        return 0

    cdef object _read(self, const uint8_t *start, Py_ssize_t length):
        """Decode the payload of `length` bytes that follows the header at `start`."""
        cdef Cursor cursor
        cdef uint8_t first = start[HEADER]
        if first == c"{":
            return (read_json(self, start + HEADER, length, self._base + HEADER), _json_name)
        cursor.start = cursor.at = start + HEADER
        cursor.end = cursor.start + length
        cursor.base = self._base + HEADER
        cursor.items_left = self.item_count_max
        cursor.depth_max = self.depth_max
        cursor.string_bytes_max = self.string_bytes_max
        if first >> 4 != 8 and first != 0xDE and first != 0xDF:
            raise malformed("not_a_map", cursor.base)
        message = read_value(&cursor, 1)
        if cursor.at != cursor.end:
            raise error_at(&cursor, cursor.at, "trailing_bytes")
        return (message, _msgpack_name)

    cdef object _poison(self, error):
        self._fault = error
        return error

    cdef object _stored_error(self):
        return self._fault.with_traceback(None)

    cdef Py_ssize_t _missing_bytes(self):
        cdef const uint8_t *start = self._partial
        cdef Py_ssize_t available = self.pending_bytes
        if self._partial_size == 0:
            start = <const uint8_t *>PyBytes_AS_STRING(self._chunk) + self._at
        if available < HEADER:
            return HEADER - available
        return HEADER + <Py_ssize_t>load_big_endian(start, 4) - available


@cython.final
cdef class FrameEncoder(_Limits):
    """Frame encoder that enforces the same limits as the peer's decoder."""

    def encode(self, message, encoding=MSGPACK):
        """Return a message as one frame, including its length header.

        Raises:
            FrameError: The encoding cannot represent the message, or it exceeds a limit. The offset
                is a position in the frame for msgpack and for JSON limits, and otherwise 4.
        """
        if not isinstance(message, dict):
            raise malformed("not_a_map", HEADER)
        if encoding == _msgpack_name:
            return write_msgpack(self, message)
        if encoding == _json_name:
            return write_json(self, message)
        raise ValueError(f"unknown encoding: {encoding!r}")

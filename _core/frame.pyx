# cython: language_level=3, binding=True
"""Frame codec: a 4-byte big-endian length, then one msgpack map or JSON object.

Every Raft message and client command passes through it. It does no I/O. Input is untrusted, so every
message is checked against the protocol's types and limits. parts/frame_msgpack.pxi does that while
it converts a message. JSON is for clients without a msgpack library, and uses the `json` module.

Source: The msgpack specification and RFC 8259 (JSON).
"""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING
from libc.math cimport isfinite
from libc.stdint cimport uint8_t

import json

from neuro.errors import FrameError, FrameMalformed, FrameTooLarge

cdef extern from "Python.h":
    bint PyUnicode_IS_ASCII(object text)

cdef enum:
    HEADER = 4
    # Messages nest 4 or 5 levels deep. A limit of 32 keeps recursion well within the C stack.
    DEPTH_LIMIT = 32
    # Total container items per frame. This bounds the memory that many small items expand to.
    ITEM_LIMIT = 262_144
    # Raft appends and snapshot chunks are far below 16 MiB, so a larger length is not from a peer.
    FRAME_LIMIT = 16 * 1024 * 1024
    # A JSON payload up to this size is parsed without counting its items first.
    UNCOUNTED_BYTES_MAX = 1_024

HEADER_BYTES = HEADER
DEPTH_MAX = DEPTH_LIMIT
ITEM_COUNT_MAX = ITEM_LIMIT
FRAME_BYTES_MAX = FRAME_LIMIT
MSGPACK = "msgpack"
JSON = "json"

cdef object INTEGER_MIN = -0x8000000000000000
cdef object INTEGER_MAX = 0xFFFFFFFFFFFFFFFF
cdef object dump_json = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode

include "parts/frame_msgpack.pxi"


@cython.final
cdef class FrameEncoder:
    """Frame encoder that enforces the same limits as the peer's decoder."""

    def encode(self, message, encoding=MSGPACK):
        """Return a message as one frame, including its length header.

        Raises:
            FrameError: The encoding cannot represent the message, or it exceeds a limit.
        """
        check_is_map(message)
        if encoding == MSGPACK:
            return encode_msgpack_frame(message)
        if encoding == JSON:
            return encode_json_frame(message)
        raise ValueError(f"unknown encoding: {encoding!r}")


@cython.final
cdef class FrameDecoder:
    """Incremental frame decoder: call `feed`, then iterate.

    The buffer grows with the bytes received, not with a frame's declared length. An invalid frame
    is never skipped: earlier messages are delivered, and then every iteration raises its error.
    """

    cdef bytearray _buffer
    cdef Py_ssize_t _frame_bytes_max

    def __cinit__(self, *, Py_ssize_t frame_bytes_max=FRAME_BYTES_MAX):
        self._buffer = bytearray()
        self._frame_bytes_max = frame_bytes_max

    @property
    def pending_bytes(self):
        """The number of bytes fed but not yet delivered as messages."""
        return len(self._buffer)

    def feed(self, data):
        """Copy bytes from the stream into the buffer."""
        self._buffer += data

    def __iter__(self):
        return self

    def __next__(self):
        """Return the next message and its encoding.

        Raises:
            StopIteration: The next frame is incomplete; feed more data and iterate again.
            FrameError: The stream is malformed.
        """
        cdef const uint8_t *start = <const uint8_t *>PyByteArray_AS_STRING(self._buffer)
        cdef Py_ssize_t size
        if len(self._buffer) < HEADER:
            raise StopIteration
        size = <Py_ssize_t>start[0] << 24 | start[1] << 16 | start[2] << 8 | start[3]
        check_size(size, self._frame_bytes_max)
        if len(self._buffer) < HEADER + size:
            raise StopIteration
        decoded = decode_payload(start + HEADER, size)
        del self._buffer[: HEADER + size]
        return decoded


cdef tuple decode_payload(const uint8_t *payload, Py_ssize_t size_bytes):
    cdef bint is_json = size_bytes > 0 and payload[0] == c"{"
    try:
        if is_json:
            message = decode_json(payload[:size_bytes])
        else:
            message = decode_msgpack(payload, size_bytes)
    except FrameError:
        raise
    except (ValueError, RecursionError) as error:
        raise malformed("payload_malformed", error) from None
    check_is_map(message)
    return message, JSON if is_json else MSGPACK


# ---------------------------------------------------------------- JSON

cdef bytes encode_json_frame(object message):
    cdef Py_ssize_t items = 0
    check_json_value(message, 1, &items)
    cdef bytes payload = dump_json(message).encode()
    check_size(len(payload), FRAME_LIMIT)
    return (<object>len(payload)).to_bytes(HEADER, "big") + payload


cdef object decode_json(bytes payload):
    cdef Py_ssize_t items = 0
    if len(payload) > UNCOUNTED_BYTES_MAX:
        check_json_items(payload)
    message = json.loads(payload.decode())
    check_json_value(message, 1, &items)
    return message


cdef int check_json_items(bytes payload) except -1:
    """Enforce the item limit without building values, by counting punctuation outside strings."""
    cdef Py_ssize_t items = 0
    cdef bint is_quoted = False, is_escaped = False
    cdef uint8_t byte, previous = 0
    for byte in payload:
        if is_quoted:
            is_quoted = is_escaped or byte != c'"'
            is_escaped = not is_escaped and byte == c"\\"
        elif byte > c" ":
            is_quoted = byte == c'"'
            items += previous in b",[{" and byte not in b"]}"
            previous = byte
    if items > ITEM_LIMIT:
        raise malformed("too_many_items")
    return 0


cdef int check_json_value(object value, int depth, Py_ssize_t *items) except -1:
    """Reject values that the `json` module accepts but the protocol does not. Adds to `items`."""
    if isinstance(value, str):
        check_text(value)
    elif isinstance(value, int):
        check_integer(value)
    elif isinstance(value, float):
        check_float(value)
    elif isinstance(value, dict):
        check_container(len(value), depth, items)
        for key, item in value.items():
            if not isinstance(key, str):
                raise malformed("key_not_string")
            check_text(key)
            check_json_value(item, depth + 1, items)
    elif isinstance(value, (list, tuple)):
        check_container(len(value), depth, items)
        for item in value:
            check_json_value(item, depth + 1, items)
    elif value is not None:
        raise malformed("type_unsupported")
    return 0


# ---------------------------------------------------------------- limits of both encodings

cdef int check_is_map(object message) except -1:
    if not isinstance(message, dict):
        raise malformed("not_a_map")
    return 0


cdef int check_container(Py_ssize_t count, int depth, Py_ssize_t *items) except -1:
    if depth > DEPTH_LIMIT:
        raise malformed("depth_exceeded")
    items[0] += count
    if items[0] > ITEM_LIMIT:
        raise malformed("too_many_items")
    return 0


cdef int check_integer(object number) except -1:
    if not INTEGER_MIN <= number <= INTEGER_MAX:
        raise malformed("integer_range")
    return 0


cdef int check_float(double number) except -1:
    if not isfinite(number):
        raise malformed("number_not_finite")
    return 0


cdef int check_text(object text) except -1:
    """Reject lone surrogates, which JSON can escape but UTF-8 cannot encode (RFC 8259, 8.2)."""
    if not PyUnicode_IS_ASCII(text):
        try:
            text.encode()
        except UnicodeEncodeError:
            raise malformed("utf8_invalid") from None
    return 0


cdef int check_size(Py_ssize_t size_bytes, Py_ssize_t bytes_max) except -1:
    if size_bytes > bytes_max:
        raise FrameTooLarge(
            f"a frame of {size_bytes} bytes exceeds the limit of {bytes_max}",
            reason="frame_too_large",
            size_bytes=size_bytes,
            bytes_max=bytes_max,
        )
    return 0


cdef object malformed(str reason, object cause=""):
    text = reason.replace("_", " ")
    return FrameMalformed(f"{text}: {cause}" if str(cause) else text, reason=reason)

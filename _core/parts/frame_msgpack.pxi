# The part of MessagePack that frames use: no extension types, and only strings as map keys.
#
# Both directions enforce the protocol's limits while they convert. The encoder chooses the shortest
# form of each value, so its output equals that of msgpack-python, which the tests use as an oracle.
#
# Source: The MessagePack specification, section "Formats".

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.list cimport PyList_New, PyList_SET_ITEM
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_AsUnsignedLongLong
from cpython.ref cimport Py_INCREF
from cpython.unicode cimport PyUnicode_AsUTF8AndSize, PyUnicode_DecodeUTF8
from libc.stdint cimport int8_t, int16_t, int32_t, int64_t, uint32_t, uint64_t
from libc.string cimport memcpy

# The first byte of a value. A FIX format has a small value or length in its low bits. Within each
# other family, the next tag has a field of twice the size.
cdef enum:
    POSITIVE_FIXINT_MAX = 0x7F
    FIXMAP = 0x80
    FIXARRAY = 0x90
    FIXSTR = 0xA0
    NIL = 0xC0
    NEVER_USED = 0xC1
    FALSE = 0xC2
    TRUE = 0xC3
    BIN_8 = 0xC4
    BIN_32 = 0xC6
    FLOAT_32 = 0xCA
    FLOAT_64 = 0xCB
    UINT_8 = 0xCC
    UINT_64 = 0xCF
    INT_8 = 0xD0
    INT_16 = 0xD1
    INT_32 = 0xD2
    INT_64 = 0xD3
    STR_8 = 0xD9
    STR_32 = 0xDB
    ARRAY_16 = 0xDC
    ARRAY_32 = 0xDD
    MAP_16 = 0xDE
    MAP_32 = 0xDF
    NEGATIVE_FIXINT = 0xE0

cdef enum:
    FIX_CONTAINER_MAX = 15
    FIXSTR_BYTES_MAX = 31
    NEGATIVE_FIXINT_MIN = -32


# ---------------------------------------------------------------- encoding

cdef struct Writer:
    uint8_t *out
    Py_ssize_t capacity_bytes  # What does not fit is only counted.
    Py_ssize_t size_bytes
    Py_ssize_t items


cdef bytes encode_msgpack_frame(object message):
    """Measure and check a message, and then write it into a frame of exactly that size."""
    cdef Writer writer = Writer(NULL, -1, 0, 0)
    write_value(&writer, message, 1)
    cdef Py_ssize_t payload_bytes = writer.size_bytes
    check_size(payload_bytes, FRAME_LIMIT)
    cdef bytes frame = PyBytes_FromStringAndSize(NULL, HEADER + payload_bytes)
    writer = Writer(<uint8_t *>PyBytes_AS_STRING(frame), len(frame), 0, 0)
    write_big_endian(&writer, payload_bytes, HEADER)
    write_value(&writer, message, 1)
    if writer.size_bytes != writer.capacity_bytes:  # The methods of a subclass can cause that.
        raise malformed("type_unsupported", "the message has changed during its encoding")
    return frame


cdef int write_value(Writer *writer, object value, int depth) except -1:
    if isinstance(value, str):
        write_text(writer, value)
    elif value is True or value is False:
        write_big_endian(writer, TRUE if value is True else FALSE, 1)
    elif isinstance(value, int):
        write_integer(writer, value)
    elif isinstance(value, dict):
        write_map(writer, <dict>value, depth)
    elif isinstance(value, list):
        write_container_header(writer, FIXARRAY, ARRAY_16, len(<list>value), depth)
        for item in <list>value:
            write_value(writer, item, depth + 1)
    elif isinstance(value, tuple):
        write_container_header(writer, FIXARRAY, ARRAY_16, len(<tuple>value), depth)
        for item in <tuple>value:
            write_value(writer, item, depth + 1)
    elif isinstance(value, (bytes, bytearray, memoryview)):
        write_binary(writer, value)
    elif value is None:
        write_big_endian(writer, NIL, 1)
    elif isinstance(value, float):
        write_float(writer, value)
    else:
        raise malformed("type_unsupported")
    return 0


cdef int write_map(Writer *writer, dict value, int depth) except -1:
    write_container_header(writer, FIXMAP, MAP_16, len(value), depth)
    for key, item in value.items():
        if not isinstance(key, str):
            raise malformed("key_not_string")
        write_text(writer, key)
        write_value(writer, item, depth + 1)
    return 0


cdef int write_container_header(
    Writer *writer, int fix_tag, int tag_16, Py_ssize_t count, int depth
) except -1:
    check_container(count, depth, &writer.items)
    if count <= FIX_CONTAINER_MAX:
        write_big_endian(writer, fix_tag | count, 1)
    elif count <= 0xFFFF:
        write_tagged(writer, tag_16, count, 2)
    else:
        write_tagged(writer, tag_16 + 1, count, 4)
    return 0


cdef int write_text(Writer *writer, object text) except -1:
    cdef Py_ssize_t size_bytes
    cdef const char *data
    check_text(text)
    data = PyUnicode_AsUTF8AndSize(text, &size_bytes)
    if size_bytes <= FIXSTR_BYTES_MAX:
        write_big_endian(writer, FIXSTR | size_bytes, 1)
    else:
        write_shortest(writer, STR_8, size_bytes)
    write_bytes(writer, data, size_bytes)
    return 0


cdef int write_binary(Writer *writer, object value) except -1:
    cdef Py_buffer view
    try:
        PyObject_GetBuffer(value, &view, PyBUF_SIMPLE)
    except (BufferError, ValueError) as error:
        raise malformed("type_unsupported", error) from None
    write_shortest(writer, BIN_8, view.len)
    write_bytes(writer, view.buf, view.len)
    PyBuffer_Release(&view)
    return 0


cdef int write_integer(Writer *writer, object value) except -1:
    cdef int overflow
    cdef int64_t number = PyLong_AsLongLongAndOverflow(value, &overflow)
    if overflow:
        check_integer(value)
        write_tagged(writer, UINT_64, PyLong_AsUnsignedLongLong(value), 8)
    elif NEGATIVE_FIXINT_MIN <= number <= POSITIVE_FIXINT_MAX:
        write_big_endian(writer, number, 1)
    elif number > 0:
        write_shortest(writer, UINT_8, number)
    elif number == <int8_t>number:
        write_tagged(writer, INT_8, number, 1)
    elif number == <int16_t>number:
        write_tagged(writer, INT_16, number, 2)
    elif number == <int32_t>number:
        write_tagged(writer, INT_32, number, 4)
    else:
        write_tagged(writer, INT_64, number, 8)
    return 0


cdef int write_float(Writer *writer, double number) except -1:
    cdef uint64_t bits
    check_float(number)
    memcpy(&bits, &number, sizeof(bits))
    write_tagged(writer, FLOAT_64, bits, 8)
    return 0


cdef inline void write_shortest(Writer *writer, int tag_8, uint64_t number) noexcept:
    """Write a number with the shortest format of the family that starts at `tag_8`."""
    if number >> 8 == 0:
        write_tagged(writer, tag_8, number, 1)
    elif number >> 16 == 0:
        write_tagged(writer, tag_8 + 1, number, 2)
    elif number >> 32 == 0:
        write_tagged(writer, tag_8 + 2, number, 4)
    else:
        write_tagged(writer, tag_8 + 3, number, 8)


cdef inline void write_tagged(Writer *writer, int tag, uint64_t number, int size_bytes) noexcept:
    write_big_endian(writer, tag, 1)
    write_big_endian(writer, number, size_bytes)


cdef inline void write_big_endian(Writer *writer, uint64_t number, int size_bytes) noexcept:
    cdef int at
    if writer.size_bytes + size_bytes <= writer.capacity_bytes:
        for at in range(size_bytes):
            writer.out[writer.size_bytes + at] = <uint8_t>(number >> 8 * (size_bytes - 1 - at))
    writer.size_bytes += size_bytes


cdef inline void write_bytes(Writer *writer, const void *data, Py_ssize_t size_bytes) noexcept:
    if writer.size_bytes + size_bytes <= writer.capacity_bytes:
        memcpy(writer.out + writer.size_bytes, data, size_bytes)
    writer.size_bytes += size_bytes


# ---------------------------------------------------------------- decoding

cdef struct Reader:
    const uint8_t *position
    Py_ssize_t unread_bytes
    Py_ssize_t items


cdef object decode_msgpack(const uint8_t *payload, Py_ssize_t size_bytes):
    cdef Reader reader = Reader(payload, size_bytes, 0)
    message = read_value(&reader, 1)
    if reader.unread_bytes:
        raise malformed("payload_malformed", "data after the message")
    return message


cdef object read_value(Reader *reader, int depth):
    cdef int tag = read_bytes(reader, 1)[0]
    if tag <= POSITIVE_FIXINT_MAX or tag >= NEGATIVE_FIXINT:
        return <int8_t>tag
    if tag < FIXARRAY:
        return read_map(reader, tag - FIXMAP, depth)
    if tag < FIXSTR:
        return read_array(reader, tag - FIXARRAY, depth)
    if tag < NIL:
        return read_text(reader, tag - FIXSTR)
    if UINT_8 <= tag <= UINT_64:
        return read_big_endian(reader, 1 << tag - UINT_8)
    if BIN_8 <= tag <= BIN_32:
        return read_binary(reader, read_big_endian(reader, 1 << tag - BIN_8))
    if STR_8 <= tag <= STR_32:
        return read_text(reader, read_big_endian(reader, 1 << tag - STR_8))
    if ARRAY_16 <= tag <= ARRAY_32:
        return read_array(reader, read_big_endian(reader, 2 << tag - ARRAY_16), depth)
    if MAP_16 <= tag <= MAP_32:
        return read_map(reader, read_big_endian(reader, 2 << tag - MAP_16), depth)
    if INT_8 <= tag <= INT_64:
        return read_signed(reader, 1 << tag - INT_8)
    if tag == FLOAT_32 or tag == FLOAT_64:
        return read_float(reader, tag)
    if tag == TRUE or tag == FALSE:
        return tag == TRUE
    if tag == NIL:
        return None
    raise malformed("payload_malformed" if tag == NEVER_USED else "type_unsupported")


cdef dict read_map(Reader *reader, Py_ssize_t count, int depth):
    cdef dict result = {}
    check_declared_count(reader, count, depth)
    for _ in range(count):
        key = read_value(reader, depth + 1)
        if not isinstance(key, str):
            raise malformed("key_not_string")
        result[key] = read_value(reader, depth + 1)
    return result


cdef list read_array(Reader *reader, Py_ssize_t count, int depth):
    cdef Py_ssize_t at
    check_declared_count(reader, count, depth)
    cdef list result = PyList_New(count)
    for at in range(count):
        item = read_value(reader, depth + 1)
        Py_INCREF(item)  # The list takes over this reference.
        PyList_SET_ITEM(result, at, item)
    return result


cdef int check_declared_count(Reader *reader, Py_ssize_t count, int depth) except -1:
    """Reject a container before it is allocated. Each item takes at least one byte."""
    if count > reader.unread_bytes:
        raise malformed("payload_malformed", "truncated container")
    return check_container(count, depth, &reader.items)


cdef object read_text(Reader *reader, Py_ssize_t size_bytes):
    return PyUnicode_DecodeUTF8(<const char *>read_bytes(reader, size_bytes), size_bytes, NULL)


cdef object read_binary(Reader *reader, Py_ssize_t size_bytes):
    return PyBytes_FromStringAndSize(<const char *>read_bytes(reader, size_bytes), size_bytes)


cdef object read_signed(Reader *reader, int size_bytes):
    cdef int unused_bits = 64 - 8 * size_bytes
    # The arithmetic shift extends the sign.
    return <int64_t>(read_big_endian(reader, size_bytes) << unused_bits) >> unused_bits


cdef object read_float(Reader *reader, int tag):
    cdef uint64_t bits = read_big_endian(reader, 8 if tag == FLOAT_64 else 4)
    cdef uint32_t short_bits = <uint32_t>bits
    cdef float short_number
    cdef double number
    if tag == FLOAT_64:
        memcpy(&number, &bits, sizeof(number))
    else:
        memcpy(&short_number, &short_bits, sizeof(short_number))
        number = short_number
    check_float(number)
    return number


cdef inline uint64_t read_big_endian(Reader *reader, int size_bytes) except? 0xFFFF:
    cdef const uint8_t *data = read_bytes(reader, size_bytes)
    cdef uint64_t number = 0
    cdef int at
    for at in range(size_bytes):
        number = number << 8 | data[at]
    return number


cdef inline const uint8_t *read_bytes(Reader *reader, Py_ssize_t size_bytes) except NULL:
    """Consume bytes and return their address. All input is read through this bounds check."""
    cdef const uint8_t *data = reader.position
    if size_bytes > reader.unread_bytes:
        raise malformed("payload_malformed", "truncated value")
    reader.position += size_bytes
    reader.unread_bytes -= size_bytes
    return data

# msgpack decoder for frame.pyx: recursive descent over one complete payload.
#
# Each value is checked in the same order as in the reference implementation: known tag, complete
# header, depth, complete content, limits, valid content. An error's offset is that of the value's
# tag.


cdef struct Cursor:
    const uint8_t *start  # first byte of the payload
    const uint8_t *at
    const uint8_t *end
    uint64_t base  # stream offset of start
    Py_ssize_t items_left
    Py_ssize_t depth_max
    Py_ssize_t string_bytes_max


cdef enum:
    KEY_SLOTS = 256
    KEY_BYTES_MAX = 24

# The same few keys occur in every message. This direct-mapped cache of str objects saves an
# allocation and a hash for each. A collision overwrites the slot, so its size is bounded.
cdef PyObject *key_slots[KEY_SLOTS]


cdef inline object error_at(Cursor *cursor, const uint8_t *where, str code):
    return malformed(code, cursor.base + <uint64_t>(where - cursor.start))


cdef inline uint64_t load_big_endian(const uint8_t *bytes_, int width) noexcept nogil:
    cdef uint64_t number = 0
    cdef int index
    for index in range(width):
        number = number << 8 | bytes_[index]
    return number


cdef inline Py_ssize_t read_length(Cursor *cursor, int width) except -1:
    """Read the length that follows the tag, and advance the cursor to the content."""
    cdef Py_ssize_t length
    if cursor.end - cursor.at < 1 + width:
        raise error_at(cursor, cursor.at, "value_truncated")
    length = <Py_ssize_t>load_big_endian(cursor.at + 1, width)
    cursor.at += 1 + width
    return length


cdef object read_value(Cursor *cursor, Py_ssize_t depth):
    cdef uint8_t tag
    if cursor.at >= cursor.end:
        raise error_at(cursor, cursor.at, "value_truncated")
    tag = cursor.at[0]
    if tag < 0x80:
        cursor.at += 1
        return <long>tag
    if tag >= 0xE0:
        cursor.at += 1
        return <long>tag - 256
    if tag >= 0xC0:
        return read_tagged(cursor, tag, depth)
    if tag < 0x90:
        return read_map(cursor, tag & 0x0F, 0, depth)
    if tag < 0xA0:
        return read_array(cursor, tag & 0x0F, 0, depth)
    return read_text(cursor, tag & 0x1F, 0)


cdef object read_tagged(Cursor *cursor, uint8_t tag, Py_ssize_t depth):
    if tag == 0xC0 or tag == 0xC2 or tag == 0xC3:
        cursor.at += 1
        return None if tag == 0xC0 else tag == 0xC3
    if 0xCC <= tag <= 0xD3:
        return read_integer(cursor, tag)
    if 0xD9 <= tag <= 0xDB:
        return read_text(cursor, 0, 1 << (tag - 0xD9))
    if 0xC4 <= tag <= 0xC6:
        return read_binary(cursor, 1 << (tag - 0xC4))
    if tag == 0xDC or tag == 0xDD:
        return read_array(cursor, 0, 2 << (tag - 0xDC), depth)
    if tag == 0xDE or tag == 0xDF:
        return read_map(cursor, 0, 2 << (tag - 0xDE), depth)
    if tag == 0xCA or tag == 0xCB:
        return read_float(cursor, tag)
    # 0xC1 is reserved. The rest are extension types, which the protocol does not use.
    raise error_at(cursor, cursor.at, "type_unsupported")


cdef object read_integer(Cursor *cursor, uint8_t tag):
    cdef int width = 1 << (tag - 0xCC if tag < 0xD0 else tag - 0xD0)
    cdef uint64_t number
    if cursor.end - cursor.at < 1 + width:
        raise error_at(cursor, cursor.at, "value_truncated")
    number = load_big_endian(cursor.at + 1, width)
    cursor.at += 1 + width
    if tag < 0xD0:
        return number
    return <int64_t>(number << (64 - 8 * width)) >> (64 - 8 * width)


cdef object read_float(Cursor *cursor, uint8_t tag):
    cdef int width = 4 if tag == 0xCA else 8
    cdef uint64_t bits
    cdef uint32_t bits_32
    cdef float number_32
    cdef double number
    if cursor.end - cursor.at < 1 + width:
        raise error_at(cursor, cursor.at, "value_truncated")
    bits = load_big_endian(cursor.at + 1, width)
    if width == 4:
        bits_32 = <uint32_t>bits
        memcpy(&number_32, &bits_32, 4)
        number = number_32
    else:
        memcpy(&number, &bits, 8)
    if not isfinite(number):
        raise error_at(cursor, cursor.at, "number_not_finite")
    cursor.at += 1 + width
    return number


cdef inline int check_string(Cursor *cursor, const uint8_t *tag_at, Py_ssize_t length) except -1:
    if cursor.end - cursor.at < length:
        raise error_at(cursor, tag_at, "value_truncated")
    if length > cursor.string_bytes_max:
        raise error_at(cursor, tag_at, "string_too_long")
    return 0


cdef object read_text(Cursor *cursor, Py_ssize_t length, int width):
    cdef const uint8_t *tag_at = cursor.at
    if width:
        length = read_length(cursor, width)
    else:
        cursor.at += 1
    check_string(cursor, tag_at, length)
    try:
        text = PyUnicode_DecodeUTF8(<const char *>cursor.at, length, NULL)
    except UnicodeDecodeError as error:
        raise error_at(cursor, cursor.at + <Py_ssize_t>error.start, "utf8_invalid") from None
    cursor.at += length
    return text


cdef object read_binary(Cursor *cursor, int width):
    cdef const uint8_t *tag_at = cursor.at
    cdef Py_ssize_t length = read_length(cursor, width)
    check_string(cursor, tag_at, length)
    data = PyBytes_FromStringAndSize(<const char *>cursor.at, length)
    cursor.at += length
    return data


cdef int enter(
    Cursor *cursor, const uint8_t *tag_at, Py_ssize_t count, int bytes_each, Py_ssize_t depth
) except -1:
    """Check a container's limits before allocating it. Each item takes at least one byte."""
    if depth > cursor.depth_max:
        raise error_at(cursor, tag_at, "depth_exceeded")
    if count > (cursor.end - cursor.at) // bytes_each:
        raise error_at(cursor, tag_at, "value_truncated")
    if count > cursor.items_left:
        raise error_at(cursor, tag_at, "too_many_items")
    cursor.items_left -= count
    return 0


cdef object read_array(Cursor *cursor, Py_ssize_t count, int width, Py_ssize_t depth):
    cdef const uint8_t *tag_at = cursor.at
    cdef Py_ssize_t index
    cdef list items
    if width:
        count = read_length(cursor, width)
    else:
        cursor.at += 1
    enter(cursor, tag_at, count, 1, depth)
    items = PyList_New(count)
    for index in range(count):
        item = read_value(cursor, depth + 1)
        Py_INCREF(item)  # PyList_SET_ITEM steals a reference
        PyList_SET_ITEM(items, index, item)
    return items


cdef object read_map(Cursor *cursor, Py_ssize_t count, int width, Py_ssize_t depth):
    cdef const uint8_t *tag_at = cursor.at
    cdef const uint8_t *key_at
    cdef Py_ssize_t index
    cdef dict items = {}
    if width:
        count = read_length(cursor, width)
    else:
        cursor.at += 1
    enter(cursor, tag_at, count, 2, depth)
    for index in range(count):
        key_at = cursor.at
        key = read_key(cursor)
        PyDict_SetItem(items, key, read_value(cursor, depth + 1))
        if PyDict_Size(items) != index + 1:
            raise error_at(cursor, key_at, "key_duplicate")
    return items


cdef object read_key(Cursor *cursor):
    cdef uint8_t tag
    cdef Py_ssize_t length
    cdef uint32_t slot
    cdef const uint8_t *text_at
    cdef object key
    if cursor.at >= cursor.end:
        raise error_at(cursor, cursor.at, "value_truncated")
    tag = cursor.at[0]
    if tag >> 5 != 5:
        if tag < 0xD9 or tag > 0xDB:
            raise error_at(cursor, cursor.at, "key_not_string")
        return read_text(cursor, 0, 1 << (tag - 0xD9))
    length = tag & 0x1F
    if length == 0 or length > KEY_BYTES_MAX or cursor.end - cursor.at <= length:
        return read_text(cursor, length, 0)
    text_at = cursor.at + 1
    slot = (text_at[0] * 31 + text_at[length // 2] * 131 + text_at[length - 1] * 7 + length) & 0xFF
    if key_slots[slot] != NULL:
        key = <object>key_slots[slot]
        if (
            PyUnicode_GET_LENGTH(key) == length
            and length <= cursor.string_bytes_max
            and memcmp(PyUnicode_DATA(key), text_at, length) == 0
        ):
            cursor.at = text_at + length
            return key
    key = read_text(cursor, length, 0)
    if PyUnicode_IS_COMPACT_ASCII(key):
        Py_INCREF(key)
        Py_XDECREF(key_slots[slot])
        key_slots[slot] = <PyObject *>key
    return key


# -- msgpack encoder for frame.pyx: one pass into a growing bytes object, trimmed at the end.


cdef struct Writer:
    PyObject *buffer  # a bytes object private to the writer; NULL after a failed resize
    uint8_t *start
    Py_ssize_t size
    Py_ssize_t capacity
    Py_ssize_t bytes_max  # frame size limit, including the header
    Py_ssize_t items_left
    Py_ssize_t depth_max
    Py_ssize_t string_bytes_max


cdef enum:
    INITIAL_CAPACITY = 512  # most messages are shorter, so most frames are one allocation


cdef object write_msgpack(_Limits limits, object message):
    cdef Writer writer
    cdef object frame = PyBytes_FromStringAndSize(NULL, INITIAL_CAPACITY)
    Py_INCREF(frame)
    writer.buffer = <PyObject *>frame
    frame = None  # _PyBytes_Resize needs the only reference
    writer.start = <uint8_t *>PyBytes_AS_STRING(<object>writer.buffer)
    writer.size = HEADER
    writer.bytes_max = HEADER + limits.frame_bytes_max
    writer.capacity = min(<Py_ssize_t>INITIAL_CAPACITY, writer.bytes_max)
    writer.items_left = limits.item_count_max
    writer.depth_max = limits.depth_max
    writer.string_bytes_max = limits.string_bytes_max
    try:
        write_value(&writer, message, 1)
        store_big_endian(writer.start, writer.size - HEADER, 4)
        _PyBytes_Resize(&writer.buffer, writer.size)
        return <object>writer.buffer
    finally:
        Py_XDECREF(writer.buffer)


cdef inline void store_big_endian(uint8_t *to, uint64_t number, int width) noexcept nogil:
    cdef int index
    for index in range(width):
        to[index] = <uint8_t>(number >> (8 * (width - 1 - index)))


cdef inline uint8_t *reserve(Writer *writer, Py_ssize_t count) except NULL:
    """Reserve `count` bytes and return a pointer to them."""
    cdef Py_ssize_t size = writer.size + count
    if size > writer.capacity:
        grow(writer, size)
    writer.size = size
    return writer.start + size - count


cdef int grow(Writer *writer, Py_ssize_t size) except -1:
    if size > writer.bytes_max:
        raise too_large(size - HEADER, writer.bytes_max - HEADER, 0)
    writer.capacity = min(max(size, 2 * writer.capacity), writer.bytes_max)
    _PyBytes_Resize(&writer.buffer, writer.capacity)
    writer.start = <uint8_t *>PyBytes_AS_STRING(<object>writer.buffer)
    return 0


cdef int write_header(
    Writer *writer, uint8_t fix, Py_ssize_t fix_max, uint8_t tag, int width, Py_ssize_t count
) except -1:
    """Write the shortest header for `count`: the fix form, or `tag` or one of its wider forms."""
    cdef uint8_t *to
    if count <= fix_max:
        reserve(writer, 1)[0] = <uint8_t>(fix | count)
        return 0
    while width < 4 and count >> (8 * width):
        width *= 2
        tag += 1
    to = reserve(writer, 1 + width)
    to[0] = tag
    store_big_endian(to + 1, count, width)
    return 0


cdef int write_value(Writer *writer, object value, Py_ssize_t depth) except -1:
    if value is None:
        reserve(writer, 1)[0] = 0xC0
    elif value is True:
        reserve(writer, 1)[0] = 0xC3
    elif value is False:
        reserve(writer, 1)[0] = 0xC2
    elif isinstance(value, str):
        write_text(writer, value)
    elif isinstance(value, int):
        write_integer(writer, value)
    elif isinstance(value, dict):
        write_map(writer, value, depth)
    elif isinstance(value, (bytes, bytearray, memoryview)):
        write_binary(writer, value)
    elif isinstance(value, (list, tuple)):
        write_array(writer, value, depth)
    elif isinstance(value, float):
        write_float(writer, value)
    else:
        raise malformed("type_unsupported", writer.size)
    return 0


cdef int write_text(Writer *writer, object value) except -1:
    cdef Py_ssize_t length
    cdef const char *text
    try:
        text = PyUnicode_AsUTF8AndSize(value, &length)
    except UnicodeEncodeError:
        raise malformed("utf8_invalid", writer.size) from None
    if length > writer.string_bytes_max:
        raise malformed("string_too_long", writer.size)
    write_header(writer, 0xA0, 31, 0xD9, 1, length)
    memcpy(reserve(writer, length), text, length)
    return 0


cdef int write_binary(Writer *writer, object value) except -1:
    cdef Py_buffer view
    try:
        PyObject_GetBuffer(value, &view, PyBUF_SIMPLE)
    except (BufferError, ValueError):  # not contiguous, or released
        raise malformed("type_unsupported", writer.size) from None
    try:
        if view.len > writer.string_bytes_max:
            raise malformed("string_too_long", writer.size)
        write_header(writer, 0, -1, 0xC4, 1, view.len)
        memcpy(reserve(writer, view.len), view.buf, view.len)
    finally:
        PyBuffer_Release(&view)
    return 0


cdef int write_integer(Writer *writer, object value) except -1:
    cdef int overflow = 0
    cdef int64_t number = PyLong_AsLongLongAndOverflow(value, &overflow)
    cdef uint64_t magnitude
    cdef uint8_t *to
    cdef int width = 1
    cdef uint8_t tag
    if -32 <= number < 128 and not overflow:
        reserve(writer, 1)[0] = <uint8_t>number
        return 0
    if overflow < 0:
        raise malformed("integer_range", writer.size)
    if overflow > 0 or number >= 0:
        tag = 0xCC
        try:
            magnitude = PyLong_AsUnsignedLongLong(value)
        except OverflowError:
            raise malformed("integer_range", writer.size) from None
        while width < 8 and magnitude >> (8 * width):
            width *= 2
            tag += 1
    else:
        tag = 0xD0
        magnitude = <uint64_t>number
        while width < 8 and number < -(<int64_t>1 << (8 * width - 1)):
            width *= 2
            tag += 1
    to = reserve(writer, 1 + width)
    to[0] = tag
    store_big_endian(to + 1, magnitude, width)
    return 0


cdef int write_float(Writer *writer, double number) except -1:
    cdef uint64_t bits
    cdef uint8_t *to
    if not isfinite(number):
        raise malformed("number_not_finite", writer.size)
    memcpy(&bits, &number, 8)
    to = reserve(writer, 9)
    to[0] = 0xCB
    store_big_endian(to + 1, bits, 8)
    return 0


cdef int check_container(Writer *writer, Py_ssize_t count, Py_ssize_t depth) except -1:
    if depth > writer.depth_max:
        raise malformed("depth_exceeded", writer.size)
    if count > writer.items_left:
        raise malformed("too_many_items", writer.size)
    writer.items_left -= count
    return 0


cdef int write_array(Writer *writer, object value, Py_ssize_t depth) except -1:
    cdef list items = value if type(value) is list else list(value)
    check_container(writer, PyList_GET_SIZE(items), depth)
    write_header(writer, 0x90, 15, 0xDC, 2, PyList_GET_SIZE(items))
    for item in items:
        write_value(writer, item, depth + 1)
    return 0


cdef int write_map(Writer *writer, object value, Py_ssize_t depth) except -1:
    cdef PyObject *key
    cdef PyObject *item
    cdef Py_ssize_t position = 0
    check_container(writer, PyDict_Size(value), depth)
    write_header(writer, 0x80, 15, 0xDE, 2, PyDict_Size(value))
    while PyDict_Next(value, &position, &key, &item):
        if not isinstance(<object>key, str):
            raise malformed("key_not_string", writer.size)
        write_text(writer, <object>key)
        write_value(writer, <object>item, depth + 1)
    return 0

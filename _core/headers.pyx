# cython: language_level=3, binding=True
"""Immutable HTTP header list, with the syntax of names, values and comma-separated lists.

It is compiled because the caching rules look up headers many times per miss. It does not interpret
any header. tests/http/reference_headers.py is the reference implementation for differential tests.

Names are stored both as received and in lowercase. Lowercase names are interned, so most
comparisons only compare pointers.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t
from libc.string cimport memchr, memcmp, memcpy

from neuro.errors import InvalidHeaderError


# -- Header syntax: names, values, lists, blocks and lowercasing.

cdef enum:
    TOKEN = 1
    VALUE = 2
    BLANK = 4
    UPPER = 8
    # Limits on the number and length of interned names. Rare names are not worth the memory.
    NAMES_MAX = 2048
    NAME_BYTES_MAX = 64
    SHOWN_BYTES_MAX = 64

cdef uint8_t KIND[256]
cdef dict NAMES = {}


cdef void fill_kinds():
    cdef int octet
    for octet in range(256):
        KIND[octet] = VALUE if octet == 9 or (octet >= 0x20 and octet != 0x7F) else 0
        if octet == 9 or octet == 0x20:
            KIND[octet] |= BLANK
        if c"A" <= octet <= c"Z":
            KIND[octet] |= UPPER | TOKEN
        elif c"a" <= octet <= c"z" or c"0" <= octet <= c"9":
            KIND[octet] |= TOKEN
    for octet in b"!#$%&'*+-.^_`|~":
        KIND[octet] |= TOKEN


fill_kinds()


cdef inline bint is_all(const char *data, Py_ssize_t length, uint8_t kind) noexcept:
    cdef Py_ssize_t i
    for i in range(length):
        if not KIND[<uint8_t>data[i]] & kind:
            return False
    return True


cdef inline bint is_same(bytes one, bytes other) noexcept:
    if one is other:
        return True
    cdef Py_ssize_t length = PyBytes_GET_SIZE(one)
    return length == PyBytes_GET_SIZE(other) and memcmp(
        PyBytes_AS_STRING(one), PyBytes_AS_STRING(other), length) == 0


cdef bytes lowered(bytes name):
    """Return a name in lowercase, interned if it is short."""
    cdef object known = NAMES.get(name)
    if known is not None:
        return <bytes>known
    cdef bytes result = name.lower()
    if PyBytes_GET_SIZE(name) <= NAME_BYTES_MAX:
        if len(NAMES) >= NAMES_MAX:
            NAMES.clear()  # Clients choose the names, so a full table must be reset.
        result = NAMES.setdefault(result, result)
        NAMES[name] = result
    return result


cdef inline bytes wanted(bytes name):
    """Lowercase a name for a lookup. Callers almost always pass lowercase already."""
    cdef const char *data = PyBytes_AS_STRING(name)
    cdef Py_ssize_t i
    for i in range(PyBytes_GET_SIZE(name)):
        if KIND[<uint8_t>data[i]] & UPPER:
            return name.lower()
    return name


cdef bytes trimmed(const char *data, Py_ssize_t length):
    """Return the bytes without leading and trailing spaces and tabs."""
    while length and KIND[<uint8_t>data[0]] & BLANK:
        data += 1
        length -= 1
    while length and KIND[<uint8_t>data[length - 1]] & BLANK:
        length -= 1
    return PyBytes_FromStringAndSize(data, length)


cdef bint is_trimmed_value(bytes value) noexcept:
    cdef const char *data = PyBytes_AS_STRING(value)
    cdef Py_ssize_t length = PyBytes_GET_SIZE(value)
    if length == 0:
        return True
    if KIND[<uint8_t>data[0]] & BLANK or KIND[<uint8_t>data[length - 1]] & BLANK:
        return False
    return is_all(data, length, VALUE)


cdef str shown(bytes culprit):
    return culprit[:SHOWN_BYTES_MAX].decode("latin-1")


def is_token(bytes value not None):
    """Whether `value` is an HTTP token (RFC 9110 section 5.6.2)."""
    cdef Py_ssize_t length = PyBytes_GET_SIZE(value)
    return length > 0 and is_all(PyBytes_AS_STRING(value), length, TOKEN)


cpdef list split_list(bytes value):
    """Split a comma-separated list into trimmed, non-empty members, respecting quotes.

    An unterminated quote extends to the end of the value.

    Source: RFC 9110 sections 5.6.1 and 5.6.4.
    """
    cdef const char *data = PyBytes_AS_STRING(value)
    cdef Py_ssize_t length = PyBytes_GET_SIZE(value)
    cdef Py_ssize_t start = 0, index = 0
    cdef bint in_quotes = False
    cdef list members = []
    cdef bytes member
    while index <= length:
        if index == length or (data[index] == c"," and not in_quotes):
            member = trimmed(data + start, index - start)
            if member:
                members.append(member)
            start = index + 1
        elif data[index] == c'"':
            in_quotes = not in_quotes
        elif data[index] == c"\\" and in_quotes and index + 1 < length:
            index += 1
        index += 1
    return members


cdef list read_lines(bytes block):
    """Parse a header block into (name, value) pairs, or return None if it is malformed."""
    cdef const char *data = PyBytes_AS_STRING(block)
    cdef const char *end = data + PyBytes_GET_SIZE(block)
    cdef const char *colon
    cdef const char *stop
    cdef list lines = []
    while data < end:
        stop = <const char *>memchr(data, c"\r", end - data)
        if stop == NULL or stop + 1 == end or stop[1] != c"\n":
            return None
        colon = <const char *>memchr(data, c":", stop - data)
        if colon == NULL or colon == data or not is_all(data, colon - data, TOKEN):
            return None
        if not is_all(colon + 1, stop - colon - 1, VALUE):
            return None
        lines.append((
            PyBytes_FromStringAndSize(data, colon - data),
            trimmed(colon + 1, stop - colon - 1),
        ))
        data = stop + 2
    return lines


cdef int raise_malformed(bytes block) except -1:
    """Raise an error that describes what is wrong with a malformed block."""
    cdef Py_ssize_t length = len(block)
    cdef list lines = []
    if not block.endswith(b"\r\n"):
        start = max(0, length - 32)
        raise InvalidHeaderError("header block does not end with CRLF", value=shown(block[start:]))
    for line in block[:length - 2].split(b"\r\n"):
        name, colon, value = line.partition(b":")
        if not colon:
            raise InvalidHeaderError("header line has no colon", value=shown(line))
        lines.append((name, value.strip(b" \t")))
    for name, value in lines:
        check_line(name, value)
    raise InvalidHeaderError("header block is malformed")


cdef int check_line(bytes name, bytes value) except -1:
    if not is_token(name):
        raise InvalidHeaderError("header name is not a valid token", name=shown(name))
    if not is_trimmed_value(value):
        raise InvalidHeaderError(
            "header value contains forbidden bytes", name=shown(name), value=shown(value))
    return 0


cdef tuple as_line(object line):
    """Convert any (name, value) pair to a tuple of bytes."""
    if type(line) is tuple and len(<tuple>line) == 2:
        if type((<tuple>line)[0]) is bytes and type((<tuple>line)[1]) is bytes:
            return <tuple>line
    name, value = line
    if isinstance(name, int) or isinstance(value, int):
        raise TypeError("expected a header as a (name, value) pair of bytes")
    return bytes(name), bytes(value)


cdef Headers make(list lines, list names):
    cdef Headers headers = Headers.__new__(Headers)
    headers.lines = tuple(lines)
    headers.lowered = tuple(names)
    return headers


@cython.final
@cython.no_gc  # pairs of bytes cannot form cycles
@cython.freelist(64)
cdef class Headers:
    """An immutable list of HTTP headers. Names keep their case and match case-insensitively."""

    cdef tuple lines
    cdef tuple lowered

    def __cinit__(self):
        self.lines = ()
        self.lowered = ()

    def __init__(self, lines=()):
        cdef list kept = [as_line(line) for line in lines]
        self.lowered = tuple([lowered(<bytes>(<tuple>line)[0]) for line in kept])
        self.lines = tuple(kept)

    @staticmethod
    def checked(lines):
        """Create a header list, validating every name and value.

        Raises:
            InvalidHeaderError: A header violates RFC 9110 section 5.
        """
        cdef Headers headers = Headers(lines)
        cdef tuple line
        for line in headers.lines:
            check_line(<bytes>line[0], <bytes>line[1])
        return headers

    @staticmethod
    def from_bytes(bytes block not None):
        """Parse "Name: value CRLF" lines strictly: no folding, bare LF or space before the colon.

        Raises:
            InvalidHeaderError: The block is malformed.
        """
        cdef list lines = read_lines(block)
        if lines is None:
            raise_malformed(block)
        return make(lines, [lowered(<bytes>(<tuple>line)[0]) for line in lines])

    def to_bytes(self):
        """Serialize the headers as "Name: value CRLF" lines."""
        cdef Py_ssize_t length = 0
        cdef tuple line
        cdef bytes part
        for line in self.lines:
            length += PyBytes_GET_SIZE(<bytes>line[0]) + PyBytes_GET_SIZE(<bytes>line[1]) + 4
        cdef bytes result = PyBytes_FromStringAndSize(NULL, length)
        cdef char *data = PyBytes_AS_STRING(result)
        for line in self.lines:
            part = <bytes>line[0]
            memcpy(data, PyBytes_AS_STRING(part), PyBytes_GET_SIZE(part))
            data += PyBytes_GET_SIZE(part)
            memcpy(data, b": ", 2)
            part = <bytes>line[1]
            memcpy(data + 2, PyBytes_AS_STRING(part), PyBytes_GET_SIZE(part))
            data += 2 + PyBytes_GET_SIZE(part)
            memcpy(data, b"\r\n", 2)
            data += 2
        return result

    def __iter__(self):
        return iter(self.lines)

    def __len__(self):
        return len(self.lines)

    def __contains__(self, name):
        return type(name) is bytes and self.find(wanted(<bytes>name)) >= 0

    def __eq__(self, other):
        return isinstance(other, Headers) and self.lines == (<Headers>other).lines

    def __hash__(self):
        return hash(self.lines)

    def __repr__(self):
        return f"Headers({list(self.lines)!r})"

    cdef Py_ssize_t find(self, bytes name) noexcept:
        """Return the index of the first header with this lowercase name, or -1."""
        cdef Py_ssize_t i
        for i in range(len(self.lowered)):
            if is_same(<bytes>self.lowered[i], name):
                return i
        return -1

    cdef bytes value_at(self, Py_ssize_t index):
        return <bytes>(<tuple>self.lines[index])[1]

    def get(self, bytes name not None):
        """Return the first value of a header, or None."""
        cdef Py_ssize_t index = self.find(wanted(name))
        return None if index < 0 else self.value_at(index)

    cpdef list get_all(self, bytes name):
        """Return all values of a header, in order."""
        cdef list values = []
        cdef Py_ssize_t i
        name = wanted(name)
        for i in range(len(self.lowered)):
            if is_same(<bytes>self.lowered[i], name):
                values.append(self.value_at(i))
        return values

    def get_single(self, bytes name not None):
        """Return a header's value if it occurs exactly once, else None."""
        cdef list values = self.get_all(name)
        return values[0] if len(values) == 1 else None

    def combined(self, bytes name not None):
        """Return a header's values joined by ", ", or None (RFC 9110 section 5.3)."""
        cdef list values = self.get_all(name)
        if len(values) < 2:
            return values[0] if values else None
        return b", ".join(values)

    def list_members(self, bytes name not None):
        """Return the members of a list header across all its lines (RFC 9110 section 5.6.1)."""
        cdef list members = []
        cdef bytes value
        for value in self.get_all(name):
            members += split_list(value)
        return members

    def names(self):
        """Return the lowercase name of every header line, in order."""
        return self.lowered

    def without(self, *names):
        """Return a copy without the named headers."""
        cdef tuple gone = tuple([wanted(name) for name in names])
        cdef list lines = [], kept = []
        cdef Py_ssize_t i
        cdef bytes name, other
        for i in range(len(self.lowered)):
            name = <bytes>self.lowered[i]
            for other in gone:
                if is_same(name, other):
                    break
            else:
                lines.append(self.lines[i])
                kept.append(name)
        return self if len(kept) == len(self.lowered) else make(lines, kept)

    def has_any(self, lowered_names):
        """Whether any header is in a set of lowercase names."""
        cdef Py_ssize_t i
        for i in range(len(self.lowered)):
            if self.lowered[i] in lowered_names:
                return True
        return False

    def only(self, lowered_names):
        """Return a copy with only the headers in a set of lowercase names."""
        cdef list lines = [], kept = []
        cdef Py_ssize_t i
        for i in range(len(self.lowered)):
            if self.lowered[i] in lowered_names:
                lines.append(self.lines[i])
                kept.append(self.lowered[i])
        return self if len(kept) == len(self.lowered) else make(lines, kept)

    def replace(self, bytes name not None, bytes value not None):
        """Return a copy with exactly one `name` header, in place of the first or else at the end.
        """
        cdef bytes known = lowered(name)
        cdef list lines = [], kept = []
        cdef Py_ssize_t i
        cdef bint is_placed = False
        for i in range(len(self.lowered)):
            if not is_same(<bytes>self.lowered[i], known):
                lines.append(self.lines[i])
            elif is_placed:
                continue
            else:
                is_placed = True
                lines.append((name, value))
            kept.append(self.lowered[i])
        if not is_placed:
            lines.append((name, value))
            kept.append(known)
        return make(lines, kept)

    def append(self, bytes name not None, bytes value not None):
        """Return a copy with one header appended."""
        cdef Headers headers = Headers.__new__(Headers)
        headers.lines = self.lines + ((name, value),)
        headers.lowered = self.lowered + (lowered(name),)
        return headers

    def extend(self, lines):
        """Return a copy with several headers appended."""
        cdef list more = [as_line(line) for line in lines]
        if not more:
            return self
        cdef Headers headers = Headers.__new__(Headers)
        headers.lines = self.lines + tuple(more)
        headers.lowered = self.lowered + tuple([lowered(<bytes>(<tuple>line)[0]) for line in more])
        return headers

# Binding of one site's rules. neuro/edge/sites/rule_table.py encodes the queries and reads the
# results.

from libc.stdlib cimport free

cdef extern from "neurocache.h" nogil:
    ctypedef struct nc_site:
        pass
    ctypedef struct nc_bytes:
        uint8_t *data
        uint64_t length
    nc_status nc_site_create(const uint8_t *, uint64_t, nc_site **) noexcept
    void nc_site_destroy(nc_site *) noexcept
    nc_status nc_site_query(const nc_site *, const uint8_t *, uint64_t, nc_bytes *) noexcept
    uint8_t nc_site_rule_applies(
        const nc_site *, uint32_t, uint16_t, const uint8_t *, uint64_t) noexcept
    uint64_t nc_remove_dot_segments(const uint8_t *, uint64_t, uint8_t *) noexcept


cdef class CompiledSite:
    """A site's rules and cache key settings, as the engine evaluates them.

    Raises:
        InvalidArgument: The encoding is malformed.
    """

    cdef nc_site *pointer

    def __cinit__(self, bytes encoded not None):
        check_status(
            nc_site_create(bytes_of(encoded), len(encoded), &self.pointer), "loading site rules")

    def __dealloc__(self):
        if self.pointer != NULL:
            nc_site_destroy(self.pointer)

    @property
    def address(self):
        """The `nc_site *` for `call_caching_rule`. It is valid as long as this object exists."""
        return <size_t>self.pointer

    def query(self, bytes query not None):
        """Return the strings that `nc_site_query` computes for an encoded request.

        Raises:
            InvalidArgument: The query is malformed, or the request exceeds a limit.
        """
        cdef nc_bytes result
        cdef uint64_t at = 0
        cdef uint32_t length
        cdef list texts = []
        check_status(
            nc_site_query(self.pointer, bytes_of(query), len(query), &result), "evaluating rules")
        try:
            while at < result.length:
                memcpy(&length, result.data + at, 4)
                texts.append(PyBytes_FromStringAndSize(<const char *>result.data + at + 4, length))
                at += 4 + length
        finally:
            free(result.data)
        return texts

    def applies(self, uint32_t match, uint16_t status, bytes content_type not None):
        """Whether a rule that matched a request also matches a response."""
        return nc_site_rule_applies(
            self.pointer, match, status, bytes_of(content_type), len(content_type)) != 0


def remove_dot_segments(bytes target not None):
    """Remove the `.` and `..` segments from a request target. Source: RFC 3986 section 5.2.4."""
    cdef bytearray out = bytearray(len(target))
    cdef char *start = out
    return start[:nc_remove_dot_segments(bytes_of(target), len(target), <uint8_t *>start)]

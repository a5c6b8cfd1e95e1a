# Owns the compiled rules of one site, which the functions in neuro.abi.calls evaluate.

cdef extern from "neurocache.h" nogil:
    ctypedef struct nc_site:
        pass
    nc_status nc_site_create(const uint8_t *, uint64_t, nc_site **) noexcept
    void nc_site_destroy(nc_site *) noexcept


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
        """The `nc_site *` for `neuro.abi.calls`. It is valid as long as this object exists."""
        return <size_t>self.pointer

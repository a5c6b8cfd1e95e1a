# The engine's origins, and new connections that Python sets up for them.

cdef enum:
    HANDSHAKE_BYTES_MAX = 16384


cdef const char *text_or_null(bytes text):
    return NULL if text is None else PyBytes_AS_STRING(text)


@cython.no_gc_clear
cdef class Origin:
    """The engine's connection pool for an origin or peer. `options` fill nc_origin_options."""

    cdef Engine engine
    cdef nc_origin *pointer

    def __init__(self, Engine engine not None, **options):
        cdef nc_origin_options known = options
        self.pointer = api.origin_create(engine.pointer, &known)
        if self.pointer == NULL:
            raise MemoryError
        self.engine = engine

    @property
    def number(self):
        """The ID that identifies this origin in events and templates."""
        return <size_t>self.pointer

    def secure(self, bytes ca_file, bytes certificate, bytes key):
        """Set the paths of the PEM files for new handshakes. Returns False if one is unusable."""
        return NC_OK == api.origin_secure(
            self.pointer, text_or_null(ca_file), text_or_null(certificate), text_or_null(key))

    def allow(self, uint32_t count, bint is_scarce):
        """Limit concurrent fast-path fetches to `count`, and return the number in progress."""
        return api.origin_allow(self.pointer, count, is_scarce)

    def close(self):
        """Close idle connections and stop pooling."""
        api.origin_close(self.engine.pointer, self.pointer)

    def stats(self):
        """Return the counters of nc_origin_stats, cumulative since the start."""
        cdef nc_origin_stats stats
        api.origin_read_stats(self.pointer, &stats)
        return stats


@cython.no_gc_clear  # __dealloc__ needs the engine
cdef class Connection:
    """An origin connection that owns its socket until it is passed to the engine or closed."""

    cdef Origin origin
    cdef nc_connection *pointer

    def __init__(self, Origin origin not None, int descriptor, bint is_tls, bytes name):
        self.pointer = api.connection_create(
            origin.engine.pointer, origin.pointer, descriptor, is_tls, text_or_null(name))
        if self.pointer == NULL:
            raise OSError("cannot start the TLS handshake")
        self.origin = origin

    def __dealloc__(self):
        if self.pointer != NULL:
            api.connection_destroy(self.origin.engine.pointer, self.pointer)

    def handshake(self):
        """Advance the TLS handshake. Returns an NC_HANDSHAKE_* and the certificate or error."""
        cdef uint8_t buffer[HANDSHAKE_BYTES_MAX]
        cdef uint32_t length = HANDSHAKE_BYTES_MAX
        if self.pointer == NULL:
            raise ValueError("the connection is closed")
        cdef int32_t result = api.connection_handshake(self.pointer, buffer, &length)
        return result, slice_of(buffer, 0, length)

    def close(self):
        """Close the socket unless the engine owns it. Idempotent."""
        if self.pointer != NULL:
            api.connection_destroy(self.origin.engine.pointer, self.pointer)
            self.pointer = NULL

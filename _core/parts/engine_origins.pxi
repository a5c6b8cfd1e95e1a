# Origins as the engine knows them, and connections on their way to it.

cdef enum:
    SHAKE_BYTES_MAX = 16384


cdef const char *text_or_null(bytes text):
    return NULL if text is None else PyBytes_AS_STRING(text)


@cython.no_gc_clear
cdef class Origin:
    """One origin or other node; `options` are those of nc_origin_options."""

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
        """By which events and answers name it."""
        return <size_t>self.pointer

    def secure(self, bytes authorities, bytes certificate, bytes key):
        """Paths of PEM files for handshakes from now on; False: one of them cannot be used."""
        return NC_OK == api.origin_secure(
            self.pointer, text_or_null(authorities), text_or_null(certificate), text_or_null(key))

    def allow(self, uint32_t count, bint is_scarce):
        """The engine may have so many fetches by itself; gives how many it has."""
        return api.origin_allow(self.pointer, count, is_scarce)

    def close(self):
        """Closes idle connections, and keeps none from now on."""
        api.origin_close(self.engine.pointer, self.pointer)

    def stats(self):
        """Counters since the start, by the names of nc_origin_stats."""
        cdef nc_origin_stats stats
        api.origin_read_stats(self.pointer, &stats)
        return stats


@cython.no_gc_clear  # its end needs the engine
cdef class Connection:
    """Takes a connected socket over, until it is given to the engine or closed."""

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

    def shake(self):
        """A step of TLS: an NC_HANDSHAKE_*, and the other end's certificate or why it has failed."""
        cdef uint8_t said[SHAKE_BYTES_MAX]
        cdef uint32_t length = SHAKE_BYTES_MAX
        if self.pointer == NULL:
            raise ValueError("the connection is closed")
        cdef int32_t shaken = api.connection_handshake(self.pointer, said, &length)
        return shaken, slice_of(said, 0, length)

    def close(self):
        """Idempotent."""
        if self.pointer != NULL:
            api.connection_destroy(self.origin.engine.pointer, self.pointer)
            self.pointer = NULL

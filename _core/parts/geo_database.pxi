# Binding of the engine's MaxMind DB reader, for GeoDNS.

cdef extern from "neurocache.h" nogil:
    ctypedef struct nc_geo_database:
        pass
    ctypedef struct nc_geo_network:
        uint8_t country[2]
        uint8_t continent[2]
        uint8_t prefix_bits
    nc_status nc_geo_database_create(const uint8_t *, uint64_t, nc_geo_database **) noexcept
    void nc_geo_database_destroy(nc_geo_database *) noexcept
    nc_status nc_geo_database_find(
        const nc_geo_database *, const uint8_t *, uint64_t, nc_geo_network *) noexcept


cdef class GeoDatabase:
    """A GeoIP database in MaxMind DB format, such as GeoLite2 Country or DB-IP.

    The constructor copies and checks the whole file, without holding the GIL.

    Raises:
        InvalidArgument: The file is not a MaxMind DB, or has no country data.
    """

    cdef nc_geo_database *pointer

    def __cinit__(self, bytes file not None):
        cdef const uint8_t *data = bytes_of(file)
        cdef uint64_t length = len(file)
        cdef nc_status status
        with nogil:
            status = nc_geo_database_create(data, length, &self.pointer)
        check_status(status, "loading a GeoIP database")

    def __dealloc__(self):
        if self.pointer != NULL:
            nc_geo_database_destroy(self.pointer)

    def find(self, bytes address not None):
        """Return the country code, continent code and matched prefix length of a packed address.

        A code is empty if it is unknown.

        Raises:
            InvalidArgument: The address has neither 4 nor 16 bytes.
        """
        cdef nc_geo_network network
        check_status(
            nc_geo_database_find(self.pointer, bytes_of(address), len(address), &network),
            "locating an address")
        return decode_code(network.country), decode_code(network.continent), network.prefix_bits


cdef str decode_code(const uint8_t *code):
    return (<const char *>code)[:2].decode("latin-1") if code[0] else ""

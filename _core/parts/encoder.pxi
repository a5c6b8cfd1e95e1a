# Binding of the engine's gzip, brotli and zstd encoder (zig/src/compression).

cdef extern from "neurocache.h" nogil:
    ctypedef struct nc_encoder:
        pass
    enum:
        NC_ENCODE_MORE, NC_ENCODE_FLUSH, NC_ENCODE_FINISH
    nc_status nc_encoder_create(const char *, uint64_t, nc_encoder **) noexcept
    nc_status nc_encoder_write(
        nc_encoder *, const uint8_t *, uint32_t, uint32_t, nc_bytes *) noexcept
    void nc_encoder_destroy(nc_encoder *) noexcept


cdef class Encoder:
    """A streaming compressor, whose memory counts toward the buffer budget."""

    cdef nc_encoder *pointer  # NULL during a call, and after the end or an error.

    def __cinit__(self, bytes coding not None, size_hint=None):
        cdef uint64_t hint = NC_LENGTH_UNKNOWN if size_hint is None else size_hint
        check_status(nc_encoder_create(coding, hint, &self.pointer), "creating an encoder")

    def __dealloc__(self):
        if self.pointer != NULL:
            nc_encoder_destroy(self.pointer)

    def encode(self, bytes data not None):
        return self.write(data, NC_ENCODE_MORE)

    def flush(self):
        return self.write(b"", NC_ENCODE_FLUSH)

    def finish(self, bytes data not None=b""):
        return self.write(data, NC_ENCODE_FINISH)

    cdef bytes write(self, bytes data, uint32_t mode):
        cdef nc_encoder *encoder = self.pointer
        cdef const uint8_t *start = bytes_of(data)
        cdef uint32_t length = <object>len(data)
        cdef nc_bytes output
        cdef nc_status status
        if encoder == NULL:
            check_status(NC_WRONG_STATE, "compressing")
        self.pointer = NULL
        with nogil:
            status = nc_encoder_write(encoder, start, length, mode, &output)
        if status == NC_OK and mode != NC_ENCODE_FINISH:
            self.pointer = encoder
        else:
            nc_encoder_destroy(encoder)
        check_status(status, "compressing")
        try:
            return PyBytes_FromStringAndSize(<const char *>output.data, output.length)
        finally:
            free(output.data)

# Statistics of a run: for each target, a log-linear latency histogram and failures by kind.
#
# A value below 2^SUB_BITS nanoseconds is its own bucket. Larger values are bucketed by their
# leading SUB_BITS + 1 bits and the shift. `neuro.testbed.load.generator` uses the same layout,
# which a test verifies.

cdef enum:
    SUB_BITS = 7
    BUCKETS = 38 * 128  # up to 2^44 ns (about 5 hours), with a precision of 1/128
    HEAD_BYTES_MAX = 16384  # limit on a response head or a complete frame
    SCRATCH_BYTES = 262144
    EVENTS_MAX = 256
    RECONNECT_NS = 100000000  # delay before retrying a refused connection
    SWEEP_NS = 250000000  # interval between timeout checks

cdef enum:
    CLOSED, CONNECTING, IDLE, BUSY

cdef enum:
    HEAD, BODY, CHUNK_SIZE, CHUNK_EXTENSION, CHUNK_DATA, CHUNK_END, TRAILER

HISTOGRAM_BUCKETS = BUCKETS
HISTOGRAM_SUB_BITS = SUB_BITS

cdef enum:
    FAILED_STATUS, FAILED_RESPONSE, FAILED_BROKEN, FAILED_TIMEOUT, FAILURES

FAILURE_NAMES = ("status", "invalid", "broken", "timeout")

cdef struct Request:
    const uint8_t *data
    size_t size

cdef struct Connection:
    int fd
    int target
    int state
    int phase
    int status
    int is_hit
    int is_last
    Request *request
    size_t written
    size_t filled
    uint64_t left
    uint64_t body_bytes
    int64_t due_ns
    int64_t sent_ns
    uint8_t head[HEAD_BYTES_MAX]

cdef uint64_t TIMER = 0xFFFFFFFFFFFFFFFF


cdef inline uint32_t find_bucket(int64_t signed_ns) noexcept nogil:
    cdef uint64_t ns = <uint64_t> signed_ns if signed_ns > 0 else 0
    cdef int shift = load_bits(ns) - (SUB_BITS + 1)
    cdef uint64_t bucket
    if shift <= 0:
        return <uint32_t> ns
    bucket = (<uint64_t> shift << SUB_BITS) + (ns >> shift)
    return <uint32_t> bucket if bucket < BUCKETS else BUCKETS - 1


def bucket_of(int64_t ns):
    """Return the histogram bucket of a latency."""
    return find_bucket(ns)


cdef class _Stats:
    """Counters for all targets, written by the load generator's thread."""

    cdef int target_count
    cdef uint64_t *counts
    cdef uint64_t *responses
    cdef uint64_t *hits
    cdef uint64_t *bytes
    cdef uint64_t *refused
    cdef uint64_t *failed_by
    cdef int64_t *longest_ns
    cdef uint64_t *sum_ns
    cdef uint64_t unsent

    def __cinit__(self, int target_count):
        self.target_count = target_count
        self.counts = <uint64_t *> PyMem_Calloc(target_count * BUCKETS, sizeof(uint64_t))
        self.responses = <uint64_t *> PyMem_Calloc(target_count, sizeof(uint64_t))
        self.hits = <uint64_t *> PyMem_Calloc(target_count, sizeof(uint64_t))
        self.bytes = <uint64_t *> PyMem_Calloc(target_count, sizeof(uint64_t))
        self.refused = <uint64_t *> PyMem_Calloc(target_count, sizeof(uint64_t))
        self.failed_by = <uint64_t *> PyMem_Calloc(target_count * FAILURES, sizeof(uint64_t))
        self.longest_ns = <int64_t *> PyMem_Calloc(target_count, sizeof(int64_t))
        self.sum_ns = <uint64_t *> PyMem_Calloc(target_count, sizeof(uint64_t))
        self.unsent = 0
        if (self.counts is NULL or self.responses is NULL or self.hits is NULL
                or self.bytes is NULL or self.refused is NULL or self.failed_by is NULL
                or self.longest_ns is NULL or self.sum_ns is NULL):
            raise MemoryError

    def __dealloc__(self):
        PyMem_Free(self.counts)
        PyMem_Free(self.responses)
        PyMem_Free(self.hits)
        PyMem_Free(self.bytes)
        PyMem_Free(self.refused)
        PyMem_Free(self.failed_by)
        PyMem_Free(self.longest_ns)
        PyMem_Free(self.sum_ns)

    cdef void record(self, Connection *c, int64_t latency_ns) noexcept nogil:
        """Record a complete response. An error status counts as a failure, without a latency."""
        cdef int target = c.target
        if c.status >= 400 or c.status < 200:
            self.failed_by[target * FAILURES + FAILED_STATUS] += 1
            return
        self.counts[target * BUCKETS + find_bucket(latency_ns)] += 1
        self.responses[target] += 1
        self.hits[target] += c.is_hit
        self.bytes[target] += c.body_bytes
        self.sum_ns[target] += <uint64_t> latency_ns if latency_ns > 0 else 0
        if latency_ns > self.longest_ns[target]:
            self.longest_ns[target] = latency_ns

    cdef void record_failure(self, int target, int reason) noexcept nogil:
        self.failed_by[target * FAILURES + reason] += 1

    cdef void record_refused(self, int target) noexcept nogil:
        self.refused[target] += 1

    cdef void record_unsent(self) noexcept nogil:
        self.unsent += 1

    cdef uint64_t done(self) noexcept nogil:
        cdef uint64_t total = 0
        cdef int i
        for i in range(self.target_count):
            total += self.responses[i]
        return total

    cdef uint64_t failed(self) noexcept nogil:
        cdef uint64_t total = self.unsent
        cdef int i
        for i in range(self.target_count * FAILURES):
            total += self.failed_by[i]
        return total

    def describe(self):
        """Return all counters as plain Python values, omitting empty buckets."""
        targets = []
        for i in range(self.target_count):
            counts = {
                b: self.counts[i * BUCKETS + b]
                for b in range(BUCKETS)
                if self.counts[i * BUCKETS + b]
            }
            targets.append({
                "responses": self.responses[i],
                "hits": self.hits[i],
                "bytes": self.bytes[i],
                "refused": self.refused[i],
                "failed": {
                    name: self.failed_by[i * FAILURES + at]
                    for at, name in enumerate(FAILURE_NAMES)
                },
                "longest_ns": self.longest_ns[i],
                "sum_ns": self.sum_ns[i],
                "counts": counts,
            })
        return {"targets": targets, "unsent": self.unsent}


# -- Response framing: Content-Length or chunks for HTTP/1.1, the length prefix for frames.
#
# A connection has one outstanding request, so any bytes after the response are an error.

cdef enum:
    MORE, COMPLETE, WRONG


cdef int parse_frame(Connection *c, const uint8_t *data, size_t size, const uint8_t *marker,
                    size_t marker_size) noexcept nogil:
    cdef size_t needed
    if c.filled + size > HEAD_BYTES_MAX:
        return WRONG
    memcpy(c.head + c.filled, data, size)
    c.filled += size
    if c.filled < 4:
        return MORE
    needed = 4 + (<size_t> c.head[0] << 24 | <size_t> c.head[1] << 16
                  | <size_t> c.head[2] << 8 | c.head[3])
    if c.filled < needed:
        return MORE if needed <= HEAD_BYTES_MAX else WRONG
    if c.filled > needed or memmem(c.head, c.filled, marker, marker_size) is NULL:
        return WRONG
    c.status = 200
    c.is_hit = 0
    c.is_last = 0
    c.body_bytes = needed
    return COMPLETE


cdef int parse_response(Connection *c, const uint8_t *data, size_t size) noexcept nogil:
    """Parse the next bytes of an HTTP response."""
    cdef const uint8_t *end
    cdef size_t head_size, before, capacity
    if c.phase != HEAD:
        return parse_body(c, data, size)
    before = c.filled
    capacity = HEAD_BYTES_MAX - c.filled
    if capacity > size:
        capacity = size
    memcpy(c.head + c.filled, data, capacity)
    c.filled += capacity
    end = <const uint8_t *> memmem(c.head, c.filled, b"\r\n\r\n", 4)
    if end is NULL:
        return MORE if c.filled < HEAD_BYTES_MAX else WRONG
    head_size = <size_t> (end - c.head) + 4
    if not read_head(c, head_size):
        return WRONG
    if c.status < 200:
        # Skip an interim response; the final one follows.
        memmove(c.head, c.head + head_size, c.filled - head_size)
        c.filled -= head_size
        return MORE if c.filled == 0 else WRONG
    if head_size < before:
        return WRONG
    return parse_body(c, data + (head_size - before), size - (head_size - before))


cdef int parse_body(Connection *c, const uint8_t *data, size_t size) noexcept nogil:
    if c.phase == BODY:
        if size > c.left:
            return WRONG
        c.left -= size
        return COMPLETE if c.left == 0 else MORE
    return parse_chunks(c, data, size)


cdef int parse_chunks(Connection *c, const uint8_t *data, size_t size) noexcept nogil:
    """Parse chunked encoding. `left` is the remaining size of the current chunk."""
    cdef size_t i = 0, count
    cdef uint8_t b
    cdef int digit
    while i < size:
        b = data[i]
        if c.phase == CHUNK_DATA:
            count = size - i if size - i < c.left else c.left
            c.left -= count
            c.body_bytes += count
            i += count
            if c.left == 0:
                c.phase = CHUNK_END
            continue
        i += 1
        if c.phase == CHUNK_SIZE:
            digit = hex_digit(b)
            if digit >= 0:
                c.left = (c.left << 4) + digit
                continue
            c.phase = CHUNK_EXTENSION
        if c.phase == CHUNK_EXTENSION:
            if b == 10:  # end of line
                c.filled = 0
                c.phase = CHUNK_DATA if c.left else TRAILER
        elif c.phase == CHUNK_END:
            if b == 10:
                c.phase = CHUNK_SIZE
        elif b == 10:  # end of a trailer line; an empty one ends the body
            if c.filled == 0:
                return COMPLETE if i == size else WRONG
            c.filled = 0
        elif b != 13:
            c.filled = 1
    return MORE


cdef inline int hex_digit(uint8_t b) noexcept nogil:
    if 48 <= b <= 57:
        return b - 48
    b |= 32
    if 97 <= b <= 102:
        return b - 87
    return -1


cdef bint read_head(Connection *c, size_t size) noexcept nogil:
    """Parse the status and framing. Returns False if the response is invalid for a GET or PUT."""
    cdef size_t at, end
    cdef const uint8_t *line
    cdef const uint8_t *found
    cdef bint is_chunked = False, has_length = False
    if size < 16 or memmem(c.head, 8, b"HTTP/1.", 7) is NULL:
        return False
    c.status = (c.head[9] - 48) * 100 + (c.head[10] - 48) * 10 + (c.head[11] - 48)
    c.is_hit = 0
    c.is_last = c.head[7] == 48  # HTTP/1.0
    c.left = 0
    c.body_bytes = 0
    at = 0
    while at < size:
        line = c.head + at
        found = <const uint8_t *> memmem(line, size - at, b"\r\n", 2)
        if found is NULL:
            return False
        end = found - line
        if starts(line, end, b"content-length:", 15):
            has_length = True
            c.left = read_number(line + 15, end - 15)
        elif starts(line, end, b"transfer-encoding:", 18):
            is_chunked = memmem(line, end, b"chunked", 7) is not NULL
        elif starts(line, end, b"cache-status:", 13):
            c.is_hit = memmem(line, end, b"; hit", 5) is not NULL
        elif starts(line, end, b"connection:", 11):
            c.is_last = c.is_last or memmem(line, end, b"close", 5) is not NULL
        at += end + 2
    c.filled = 0 if c.status >= 200 else c.filled
    if c.status < 200:
        return True
    if is_chunked:
        c.phase = CHUNK_SIZE
        c.left = 0
        return True
    c.phase = BODY
    c.body_bytes = c.left
    return has_length or c.status == 204 or c.status == 304


cdef inline bint starts(const uint8_t *line, size_t size, const char *name,
                        size_t name_size) noexcept nogil:
    cdef size_t i
    if size < name_size:
        return False
    for i in range(name_size):
        if (line[i] | 32 if 65 <= line[i] <= 90 else line[i]) != <uint8_t> name[i]:
            return False
    return True


cdef inline uint64_t read_number(const uint8_t *text, size_t size) noexcept nogil:
    cdef uint64_t number = 0
    cdef size_t i
    for i in range(size):
        if 48 <= text[i] <= 57:
            number = number * 10 + (text[i] - 48)
    return number

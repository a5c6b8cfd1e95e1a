# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, binding=True
"""Native load generator for HTTP/1.1 and frame protocol servers.

It uses one thread and one epoll set, with one outstanding request per connection. It is native
because a generator that is slower than the server would measure itself. Requests are opaque bytes.

With a rate, the load is open-loop: request k is due at `k / rate`, and its latency counts from then
even if no connection was free (no coordinated omission). Without a rate, it is closed-loop, and
latency counts from the write.

`FixedResponseServer` measures the generator's own limit.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc
from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memmove, memset

from neuro.invariants import check


# -- C wrappers for system calls, usable without the GIL.

cdef extern from *:
    """
    #include <errno.h>
    #include <arpa/inet.h>
    #include <netinet/in.h>
    #include <netinet/tcp.h>
    #include <string.h>
    #include <sys/epoll.h>
    #include <sys/socket.h>
    #include <sys/timerfd.h>
    #include <time.h>
    #include <unistd.h>

    extern void *memmem(const void *, size_t, const void *, size_t);

    static int64_t load_now_ns(void) {
        struct timespec t;
        clock_gettime(CLOCK_MONOTONIC, &t);
        return (int64_t)t.tv_sec * 1000000000 + t.tv_nsec;
    }
    static int load_connect(uint32_t host, uint16_t port) {
        struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons(port)};
        int on = 1, fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        if (fd < 0) return -1;
        to.sin_addr.s_addr = htonl(host);
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        if (connect(fd, (struct sockaddr *)&to, sizeof to) && errno != EINPROGRESS) {
            close(fd);
            return -1;
        }
        return fd;
    }
    static int load_is_connected(int fd) {
        int error = 0;
        socklen_t size = sizeof error;
        return getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size) == 0 && error == 0;
    }
    static int load_watch(int set, int fd, uint32_t events, uint64_t value, int is_new) {
        struct epoll_event event = {.events = events, .data.u64 = value};
        return epoll_ctl(set, is_new ? EPOLL_CTL_ADD : EPOLL_CTL_MOD, fd, &event);
    }
    static int load_wait(int set, uint64_t *values, uint32_t *kinds, int capacity, int timeout_ms) {
        struct epoll_event events[256];
        int count = epoll_wait(set, events, capacity < 256 ? capacity : 256, timeout_ms);
        for (int i = 0; i < count; i++) {
            values[i] = events[i].data.u64;
            kinds[i] = events[i].events;
        }
        return count;
    }
    static int load_alarm(int timer, int64_t at_ns) {
        struct itimerspec when = {.it_value = {at_ns / 1000000000, at_ns % 1000000000}};
        return timerfd_settime(timer, TFD_TIMER_ABSTIME, &when, NULL);
    }
    static int load_timer(void) { return timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC); }
    static int load_bits(uint64_t value) { return 64 - __builtin_clzll(value | 1); }
    """
    void *memmem(const void *, size_t, const void *, size_t) noexcept nogil
    int64_t load_now_ns() noexcept nogil
    int load_connect(uint32_t, uint16_t) noexcept nogil
    int load_is_connected(int) noexcept nogil
    int load_watch(int, int, uint32_t, uint64_t, int) noexcept nogil
    int load_wait(int, uint64_t *, uint32_t *, int, int) noexcept nogil
    int load_alarm(int, int64_t) noexcept nogil
    int load_timer() noexcept nogil
    int load_bits(uint64_t) noexcept nogil
    int EPOLLIN
    int EPOLLOUT
    int epoll_create1(int) noexcept nogil
    ssize_t c_read "read"(int, void *, size_t) noexcept nogil
    ssize_t c_send "send"(int, const void *, size_t, int) noexcept nogil
    int c_close "close"(int) noexcept nogil
    int c_accept "accept4"(int, void *, void *, int) noexcept nogil
    int MSG_NOSIGNAL
    int SOCK_NONBLOCK


include "parts/load_generator_stats.pxi"


cdef class LoadGenerator:
    """A single-threaded load generator. Call `run` once; other threads may call `progress`."""

    cdef _Stats stats
    cdef Connection *connections
    cdef Request *requests
    cdef uint32_t *order
    cdef uint32_t *idle
    cdef uint8_t *scratch
    cdef uint32_t *hosts
    cdef uint16_t *ports
    cdef list _kept
    cdef bytes _marker
    cdef const uint8_t *marker
    cdef size_t marker_size
    cdef int connection_count, target_count, is_frame, is_looping, is_finishing, set, timer
    cdef uint64_t request_count, order_count, idle_head, idle_count, next_request, busy_count
    cdef int64_t started_ns, begin_ns, end_ns, timeout_ns, next_sweep_ns
    cdef double interval_ns
    cdef int is_stopped

    def __cinit__(self):
        self.connections = NULL
        self.requests = NULL
        self.order = NULL
        self.idle = NULL
        self.scratch = NULL
        self.hosts = NULL
        self.ports = NULL
        self.set = self.timer = -1
        self.is_stopped = self.is_finishing = 0

    def __init__(self, targets, requests, order, *, int connections, bint is_looping=True,
                 bytes marker=b"", int timeout_ms=10_000):
        """Prepare the load. Connections are opened by `run`.

        Args:
            targets: (IPv4 address as an integer, port) pairs. Connections are assigned round-robin.
            requests: The bytes of each request.
            order: Indices into `requests`, in sending order.
            connections: Number of connections, at least 1.
            is_looping: Whether to repeat `order` instead of stopping at its end.
            marker: Bytes that every valid frame response contains. If empty, HTTP/1.1 is used.
            timeout_ms: Time after which a request counts as failed.
        """
        check(len(targets) > 0 and len(requests) > 0 and len(order) > 0, "no targets or requests")
        check(connections > 0, "no connections")
        self.stats = _Stats(len(targets))
        self.target_count = len(targets)
        self.connection_count = connections
        self.request_count = len(requests)
        self.order_count = len(order)
        self.is_looping = is_looping
        self.is_frame = len(marker) > 0
        self.timeout_ns = <int64_t> timeout_ms * 1000000
        self._kept = list(requests)
        self._marker = marker
        self.marker = <const uint8_t *> PyBytes_AS_STRING(self._marker)
        self.marker_size = len(marker)
        self._allocate()
        cdef Py_ssize_t i
        for i, (host, port) in enumerate(targets):
            self.hosts[i] = host
            self.ports[i] = port
        for i, data in enumerate(self._kept):
            self.requests[i].data = <const uint8_t *> PyBytes_AS_STRING(data)
            self.requests[i].size = PyBytes_GET_SIZE(data)
        for i, index in enumerate(order):
            check(0 <= index < self.request_count, "no such request")
            self.order[i] = index

    cdef int _allocate(self) except -1:
        self.connections = <Connection *> PyMem_Calloc(self.connection_count, sizeof(Connection))
        self.requests = <Request *> PyMem_Calloc(self.request_count, sizeof(Request))
        self.order = <uint32_t *> PyMem_Malloc(self.order_count * sizeof(uint32_t))
        self.idle = <uint32_t *> PyMem_Malloc(self.connection_count * sizeof(uint32_t))
        self.scratch = <uint8_t *> PyMem_Malloc(SCRATCH_BYTES)
        self.hosts = <uint32_t *> PyMem_Malloc(self.target_count * sizeof(uint32_t))
        self.ports = <uint16_t *> PyMem_Malloc(self.target_count * sizeof(uint16_t))
        if (self.connections is NULL or self.requests is NULL or self.order is NULL
                or self.idle is NULL or self.scratch is NULL or self.hosts is NULL
                or self.ports is NULL):
            raise MemoryError
        return 0

    def __dealloc__(self):
        self._close_all()
        PyMem_Free(self.connections)
        PyMem_Free(self.requests)
        PyMem_Free(self.order)
        PyMem_Free(self.idle)
        PyMem_Free(self.scratch)
        PyMem_Free(self.hosts)
        PyMem_Free(self.ports)

    cdef void _close_all(self) noexcept nogil:
        cdef int i
        if self.connections is not NULL:
            for i in range(self.connection_count):
                if self.connections[i].state != CLOSED:
                    c_close(self.connections[i].fd)
                    self.connections[i].state = CLOSED
        if self.set >= 0:
            c_close(self.set)
            c_close(self.timer)
            self.set = self.timer = -1

    def run(self, *, int64_t duration_ns, double rate_per_s=0.0, int64_t warm_ns=0):
        """Send requests, wait for the outstanding responses and return the stats of each target.

        Args:
            duration_ns: Length of the measured period.
            rate_per_s: Requests per second, or 0 for closed-loop load.
            warm_ns: Length of the unmeasured warm-up before it.
        """
        check(self.set < 0, "a load generator can run only once")
        self.set = epoll_create1(0)
        self.timer = load_timer()
        if self.set < 0 or self.timer < 0:
            raise OSError(errno, "cannot create the epoll or timerfd descriptor")
        self.interval_ns = 1e9 / rate_per_s if rate_per_s > 0 else 0.0
        with nogil:
            load_watch(self.set, self.timer, EPOLLIN, TIMER, 1)
            self.started_ns = load_now_ns()
            self.begin_ns = self.started_ns + warm_ns
            self.end_ns = self.begin_ns + duration_ns
            self._send_until_end()
            self._finish()
            self._close_all()
        return self.stats.describe()

    def progress(self):
        """Return the number of responses and of errors so far, excluding the warm-up."""
        return self.stats.done(), self.stats.failed()

    def stop(self):
        """Make `run` return early."""
        self.is_stopped = 1

    cdef void _send_until_end(self) noexcept nogil:
        cdef int i
        cdef int64_t now
        for i in range(self.connection_count):
            self.connections[i].target = i % self.target_count
            self._open(&self.connections[i], i, self.started_ns)
        self.next_sweep_ns = self.started_ns + SWEEP_NS
        while not self.is_stopped:
            now = load_now_ns()
            if now >= self.end_ns or (self._is_over() and self.busy_count == 0):
                return
            self._send_due(now)
            self._wait(now, self.end_ns)

    cdef bint _is_over(self) noexcept nogil:
        return not self.is_looping and self.next_request >= self.order_count

    cdef void _send_due(self, int64_t now) noexcept nogil:
        cdef int64_t due = now
        cdef uint32_t index
        cdef Connection *c
        while self.idle_count and not self._is_over():
            if self.interval_ns > 0:
                due = self.started_ns + <int64_t> (self.next_request * self.interval_ns)
                if due > now:
                    return
            index = self.idle[self.idle_head]
            self.idle_head = (self.idle_head + 1) % self.connection_count
            self.idle_count -= 1
            c = &self.connections[index]
            if c.state != IDLE:
                continue  # it failed while idle
            self._send(c, index, due)

    cdef void _send(self, Connection *c, uint32_t index, int64_t due) noexcept nogil:
        cdef Request *request = &self.requests[self.order[self.next_request % self.order_count]]
        self.next_request += 1
        c.state = BUSY
        c.phase = HEAD
        c.filled = 0
        c.due_ns = due
        c.sent_ns = load_now_ns()
        if self.interval_ns == 0:
            c.due_ns = c.sent_ns
        c.request = request
        c.written = 0
        self.busy_count += 1
        self._write(c, index)

    cdef void _write(self, Connection *c, uint32_t index) noexcept nogil:
        cdef ssize_t count
        while c.written < c.request.size:
            count = c_send(c.fd, c.request.data + c.written, c.request.size - c.written,
                           MSG_NOSIGNAL)
            if count > 0:
                c.written += count
            elif errno == EAGAIN:
                load_watch(self.set, c.fd, EPOLLIN | EPOLLOUT, index, 0)
                return
            elif errno != EINTR:
                self._fail(c, index, load_now_ns(), FAILED_BROKEN)
                return

    cdef void _wait(self, int64_t now, int64_t until) noexcept nogil:
        """Wait for events, the next due request or `until`, and process the events."""
        cdef uint64_t values[EVENTS_MAX]
        cdef uint32_t kinds[EVENTS_MAX]
        cdef uint64_t expirations
        cdef int64_t wake = until if until < self.next_sweep_ns else self.next_sweep_ns
        cdef int64_t due
        cdef int count, i, timeout_ms = -1
        if self.interval_ns > 0 and self.idle_count and not (self._is_over() or self.is_finishing):
            due = self.started_ns + <int64_t> (self.next_request * self.interval_ns)
            if due < wake:
                wake = due
        if wake <= now:
            timeout_ms = 0
        else:
            load_alarm(self.timer, wake)
        count = load_wait(self.set, values, kinds, EVENTS_MAX, timeout_ms)
        for i in range(count):
            if values[i] == TIMER:
                c_read(self.timer, &expirations, sizeof(expirations))
            else:
                self._on_event(<uint32_t> values[i], kinds[i])
        now = load_now_ns()
        if now >= self.next_sweep_ns:
            self._sweep(now)
            self.next_sweep_ns = now + SWEEP_NS

    cdef void _on_event(self, uint32_t index, uint32_t kinds) noexcept nogil:
        cdef Connection *c = &self.connections[index]
        if c.state == CLOSED:
            return
        if c.state == CONNECTING:
            if not load_is_connected(c.fd):
                self._drop(c, load_now_ns())
                self.stats.record_refused(c.target)
                return
            load_watch(self.set, c.fd, EPOLLIN, index, 0)
            self._become_idle(c, index)
            return
        if kinds & EPOLLOUT and c.state == BUSY:
            load_watch(self.set, c.fd, EPOLLIN, index, 0)
            self._write(c, index)
            if c.state != BUSY:
                return
        self._receive(c, index)

    cdef void _receive(self, Connection *c, uint32_t index) noexcept nogil:
        cdef ssize_t count = c_read(c.fd, self.scratch, SCRATCH_BYTES)
        cdef int outcome
        if count < 0 and (errno == EAGAIN or errno == EINTR):
            return
        if c.state == IDLE:
            # An idle close is not a failure, but unsolicited bytes are.
            if count > 0:
                self.stats.record_failure(c.target, FAILED_RESPONSE)
            self._drop(c, load_now_ns())
            self._open(c, index, load_now_ns())
            return
        if count <= 0:
            self._fail(c, index, load_now_ns(), FAILED_BROKEN)
            return
        if self.is_frame:
            outcome = parse_frame(c, self.scratch, count, self.marker, self.marker_size)
        else:
            outcome = parse_response(c, self.scratch, count)
        if outcome == MORE:
            return
        if outcome == WRONG:
            self._fail(c, index, load_now_ns(), FAILED_RESPONSE)
            return
        self._succeed(c, index, load_now_ns())

    cdef void _succeed(self, Connection *c, uint32_t index, int64_t now) noexcept nogil:
        self.busy_count -= 1
        if c.due_ns >= self.begin_ns:
            self.stats.record(c, now - c.due_ns)
        if c.is_last:
            self._drop(c, now)
            self._open(c, index, now)
        else:
            self._become_idle(c, index)

    cdef void _fail(self, Connection *c, uint32_t index, int64_t now, int reason) noexcept nogil:
        if c.state == BUSY:
            self.busy_count -= 1
            if c.due_ns >= self.begin_ns:
                self.stats.record_failure(c.target, reason)
        self._drop(c, now)
        self._open(c, index, now)

    cdef void _become_idle(self, Connection *c, uint32_t index) noexcept nogil:
        c.state = IDLE
        self.idle[(self.idle_head + self.idle_count) % self.connection_count] = index
        self.idle_count += 1

    cdef void _open(self, Connection *c, uint32_t index, int64_t now) noexcept nogil:
        """Start connecting. `_sweep` retries a refused connection."""
        c.fd = load_connect(self.hosts[c.target], self.ports[c.target])
        c.sent_ns = now
        if c.fd < 0:
            c.state = CLOSED
            self.stats.record_refused(c.target)
            return
        c.state = CONNECTING
        load_watch(self.set, c.fd, EPOLLOUT, index, 1)

    cdef void _drop(self, Connection *c, int64_t now) noexcept nogil:
        if c.state == IDLE:
            self._forget_idle(<uint32_t> (c - self.connections))
        c_close(c.fd)
        c.state = CLOSED
        c.sent_ns = now

    cdef void _forget_idle(self, uint32_t index) noexcept nogil:
        """Remove a connection from the idle queue. This is rare, so a linear scan is fine."""
        cdef uint64_t i, kept = 0
        cdef uint32_t each
        for i in range(self.idle_count):
            each = self.idle[(self.idle_head + i) % self.connection_count]
            if each != index:
                self.idle[(self.idle_head + kept) % self.connection_count] = each
                kept += 1
        self.idle_count = kept

    cdef void _sweep(self, int64_t now) noexcept nogil:
        """Reopen closed connections, and time out stalled ones."""
        cdef int i
        cdef Connection *c
        for i in range(self.connection_count):
            c = &self.connections[i]
            if c.state == CLOSED and now - c.sent_ns > RECONNECT_NS:
                self._open(c, i, now)
            elif c.state == CONNECTING and now - c.sent_ns > self.timeout_ns:
                self._drop(c, now)
                self._open(c, i, now)
            elif c.state == BUSY and now - c.sent_ns > self.timeout_ns:
                self._fail(c, i, now, FAILED_TIMEOUT)

    cdef void _finish(self) noexcept nogil:
        """Send overdue requests and wait for their responses. Count the remainder as unsent."""
        cdef int64_t now = load_now_ns(), until = now + self.timeout_ns
        self.is_finishing = 1
        while now < until and not self.is_stopped:
            if self._has_due():
                self._send_due(self.end_ns - 1)
            elif self.busy_count == 0:
                return
            self._wait(now, until)
            now = load_now_ns()
        while self._has_due() and not self.is_stopped:
            if self.started_ns + <int64_t> (self.next_request * self.interval_ns) >= self.begin_ns:
                self.stats.record_unsent()
            self.next_request += 1

    cdef bint _has_due(self) noexcept nogil:
        """Whether a request that was due before the end has not been sent."""
        if self.interval_ns == 0 or self._is_over():
            return False
        return self.started_ns + <int64_t> (self.next_request * self.interval_ns) < self.end_ns


# -- A trivial server for measuring the generator itself.

cdef enum:
    SERVER_FDS = 8192  # connections with a higher descriptor are closed


cdef class FixedResponseServer:
    """A server that sends the same response to every request."""

    cdef bytes _response
    cdef int listener
    cdef int is_stopped

    def __init__(self, int listener, bytes response):
        """Create the server from a non-blocking listening socket and the response bytes."""
        self._response = response
        self.listener = listener
        self.is_stopped = 0

    def stop(self):
        """Make `serve` return within 100 ms."""
        self.is_stopped = 1

    def serve(self):
        """Serve requests until `stop` is called."""
        cdef const uint8_t *response = <const uint8_t *> PyBytes_AS_STRING(self._response)
        cdef size_t response_size = PyBytes_GET_SIZE(self._response)
        cdef int set = epoll_create1(0)
        cdef uint8_t *scratch = <uint8_t *> PyMem_Malloc(SCRATCH_BYTES)
        if set < 0 or scratch is NULL:
            raise MemoryError
        try:
            with nogil:
                self._serve(set, scratch, response, response_size)
        finally:
            PyMem_Free(scratch)
            c_close(set)

    cdef void _serve(self, int set, uint8_t *scratch, const uint8_t *response,
                     size_t response_size) noexcept nogil:
        cdef uint64_t values[EVENTS_MAX]
        cdef uint32_t kinds[EVENTS_MAX]
        cdef uint8_t is_open[SERVER_FDS]
        cdef int count, i, fd
        memset(is_open, 0, sizeof(is_open))
        load_watch(set, self.listener, EPOLLIN, TIMER, 1)
        while not self.is_stopped:
            count = load_wait(set, values, kinds, EVENTS_MAX, 100)
            for i in range(count):
                fd = <int> values[i]
                if values[i] != TIMER:
                    if not self._respond_once(fd, scratch, response, response_size):
                        is_open[fd] = 0
                        c_close(fd)
                    continue
                fd = c_accept(self.listener, NULL, NULL, SOCK_NONBLOCK)
                if fd >= SERVER_FDS:
                    c_close(fd)
                elif fd >= 0:
                    is_open[fd] = 1
                    load_watch(set, fd, EPOLLIN, fd, 1)
        for i in range(SERVER_FDS):
            if is_open[i]:
                c_close(i)

    cdef bint _respond_once(self, int fd, uint8_t *scratch, const uint8_t *response,
                          size_t response_size) noexcept nogil:
        """Read one request and respond. Returns False if the connection has ended."""
        # The generator has one small request outstanding, which arrives in one read.
        cdef ssize_t count = c_read(fd, scratch, SCRATCH_BYTES)
        cdef size_t at = 0
        cdef ssize_t sent
        if count <= 0:
            return count < 0 and (errno == EAGAIN or errno == EINTR)
        while at < response_size:
            sent = c_send(fd, response + at, response_size - at, MSG_NOSIGNAL)
            if sent > 0:
                at += sent
            elif errno != EAGAIN and errno != EINTR:
                return False
        return True

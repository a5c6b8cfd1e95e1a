# Engine events as Python objects. Each copies its bytes, so the native event can be freed at once.

cdef bytes slice_of(const uint8_t *data, uint32_t offset, uint32_t length):
    return PyBytes_FromStringAndSize(<const char *>data + offset, length)


cdef str address_text(int family, const uint8_t *address):
    if family == 4:
        return socket.inet_ntop(socket.AF_INET, PyBytes_FromStringAndSize(<const char *>address, 4))
    return socket.inet_ntop(socket.AF_INET6, PyBytes_FromStringAndSize(<const char *>address, 16))


cdef class RequestEvent:
    """A request that the engine passes to Python."""

    cdef readonly uint64_t request
    cdef readonly bytes method
    cdef readonly bytes target
    cdef readonly bytes authority
    cdef readonly bytes key
    cdef readonly list headers
    cdef readonly int minor_version
    cdef readonly object content_length
    cdef readonly bint has_body
    cdef readonly bint is_object_api
    cdef readonly bint peer_is_loopback
    cdef readonly bint is_relayed
    cdef readonly bint is_from_node
    cdef readonly bytes scheme
    cdef readonly int peer_port
    cdef readonly uint64_t serial
    cdef readonly bint is_report
    cdef readonly bytes payload
    cdef public object decision
    cdef uint8_t families[2]
    cdef uint8_t peer[16]
    cdef uint8_t client[16]

    @property
    def client_address(self):
        """The client's numeric IPv4 or IPv6 address; see zig/src/proxy/client_identity.zig."""
        return address_text(self.families[1], self.client)

    @property
    def client_networks(self):
        """The client's network and host prefixes: /48 and /64 for IPv6, the address for IPv4."""
        cdef const char *address = <const char *>self.client
        if self.families[1] == 4:
            return address[:4], address[:4]
        return address[:6], address[:8]

    @property
    def peer_address(self):
        """The address of the connection's peer: the client, or the nearest proxy."""
        return address_text(self.families[0], self.peer)

    def __repr__(self):
        return f"RequestEvent({self.request:#x}, {self.method!r}, {self.key!r})"


cdef class BodyEvent:
    """Request body bytes granted by `Engine.read`."""

    cdef readonly uint64_t request
    cdef readonly bytes data
    cdef readonly bint is_last


cdef class WritableEvent:
    """The queue of `Engine.write` has drained to the low-water mark."""

    cdef readonly uint64_t request


cdef class ClosedEvent:
    """A request's last event: the response completed, or the client disconnected or timed out."""

    cdef readonly uint64_t request
    cdef readonly bint is_complete


cdef class FetchEvent:
    """An event of an origin fetch; see NC_FETCH_EVENT_* in neurocache.h."""

    cdef readonly int kind
    cdef readonly uint64_t fetch
    cdef readonly uint64_t number
    cdef readonly object length
    cdef readonly bytes payload
    cdef readonly bytes data
    cdef readonly bint is_last


cdef FetchEvent fetch_event(const nc_event *event):
    cdef FetchEvent self = FetchEvent.__new__(FetchEvent)
    self.kind = event.status
    self.fetch = event.fetch
    self.number = event.serial
    self.length = None if event.content_length == NC_LENGTH_UNKNOWN else event.content_length
    self.payload = slice_of(event.payload, 0, event.payload_length)
    self.data = slice_of(event.data, 0, event.data_length)
    self.is_last = event.flags & NC_EVENT_LAST != 0
    return self


cdef RequestEvent request_event(const nc_event *event):
    cdef RequestEvent self = RequestEvent.__new__(RequestEvent)
    cdef const uint8_t *data = event.data
    cdef const nc_header *header
    cdef uint32_t i
    self.request = event.request
    self.method = slice_of(data, event.method_offset, event.method_length)
    self.target = slice_of(data, event.target_offset, event.target_length)
    self.authority = slice_of(data, event.authority_offset, event.authority_length)
    self.key = slice_of(data, event.key_offset, event.key_length)
    self.headers = []
    for i in range(event.header_count):
        header = &event.headers[i]
        self.headers.append((
            slice_of(data, header.name_offset, header.name_length),
            slice_of(data, header.value_offset, header.value_length),
        ))
    self.minor_version = event.minor_version
    if event.content_length == NC_LENGTH_UNKNOWN:
        self.content_length = None
    else:
        self.content_length = event.content_length
    self.has_body = event.flags & NC_EVENT_HAS_BODY != 0
    self.is_object_api = event.flags & NC_EVENT_OBJECT_API != 0
    self.peer_is_loopback = event.flags & NC_EVENT_PEER_LOOPBACK != 0
    self.is_from_node = event.flags & NC_EVENT_FROM_NODE != 0
    self.is_relayed = event.flags & NC_EVENT_RELAYED != 0
    self.scheme = b"https" if event.scheme == NC_SCHEME_HTTPS else b"http"
    self.peer_port = event.peer_port
    self.serial = event.serial
    self.is_report = event.kind == NC_EVENT_REPORT
    self.payload = slice_of(event.payload, 0, event.payload_length)
    self.families[0] = event.peer_family
    self.families[1] = event.client_family
    memcpy(self.peer, event.peer_address, 16)
    memcpy(self.client, event.client_address, 16)
    return self


cdef object event_object(const nc_event *event):
    cdef BodyEvent body
    cdef WritableEvent writable
    cdef ClosedEvent closed
    if event.kind in (NC_EVENT_REQUEST, NC_EVENT_REPORT):
        return request_event(event)
    if event.kind == NC_EVENT_FETCH:
        return fetch_event(event)
    if event.kind == NC_EVENT_BODY:
        body = BodyEvent.__new__(BodyEvent)
        body.request = event.request
        body.data = PyBytes_FromStringAndSize(<const char *>event.data, event.data_length)
        body.is_last = event.flags & NC_EVENT_LAST != 0
        return body
    if event.kind == NC_EVENT_WRITABLE:
        writable = WritableEvent.__new__(WritableEvent)
        writable.request = event.request
        return writable
    closed = ClosedEvent.__new__(ClosedEvent)
    closed.request = event.request
    closed.is_complete = event.status == 0
    return closed

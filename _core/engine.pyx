# cython: language_level=3, boundscheck=False, wraparound=False, binding=True
"""The native HTTP edge in Python: events out, answers in.

Owns: the engine's life and the translation of its events into Python objects that own their bytes.
Never links the native library: the functions come as a table from neuro._core.slab. All methods are
called from the event loop's thread; the engine's own threads never run Python.

Keys of requests: scheme + `://` + authority + target for sites (query rules applied), `cache:` + path below /cache/ (see
zig/src/http/request.zig, the one place that builds them).
"""

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int16_t, int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from neuro._core.slab cimport (
    NC_LENGTH_UNKNOWN,
    NC_NOT_FOUND,
    NC_OK,
    NC_SYSTEM,
    Slab,
    check_status,
    engine_api,
    nc_object,
    nc_slab,
    nc_status,
)

import os
import socket

include "parts/engine_api.pxi"

cdef const Api *api = <const Api *>engine_api()

OUTCOME_HIT = NC_OUTCOME_HIT
OUTCOME_MISS = NC_OUTCOME_MISS
OUTCOME_REVALIDATED = NC_OUTCOME_REVALIDATED
OUTCOME_STALE = NC_OUTCOME_STALE
OUTCOME_COLLAPSED = NC_OUTCOME_COLLAPSED
OUTCOME_BYPASS = NC_OUTCOME_BYPASS
OUTCOME_ERROR = NC_OUTCOME_ERROR
OUTCOME_OBJECT_API = NC_OUTCOME_OBJECT_API
OUTCOME_PREFETCHED = NC_OUTCOME_PREFETCHED
WRITE_HIGH_BYTES = NC_WRITE_HIGH_BYTES
ACCESS_RECORD_BYTES = 64

cdef tuple OUTCOME_NAMES = ("hit", "miss", "revalidated", "stale", "collapsed", "bypass", "error",
                            "object_api", "prefetched")
# Copying a chunk of this size costs more than giving the GIL away and taking it back.
cdef Py_ssize_t NOGIL_WRITE_BYTES = 32768
cdef enum:
    POLL_COUNT_MAX = 256


# -- What the engine needs for TLS as one string of bytes (layout: zig/src/tls/credentials.zig).

cdef uint32_t CREDENTIALS_VERSION = 4


cdef bytes packed_text(bytes text):
    return len(text).to_bytes(4, "little") + text


cdef bytes packed_list(parts):
    """Parts that are packed already, behind their count."""
    cdef list items = list(parts)
    return len(items).to_bytes(4, "little") + b"".join(items)


cdef bytes packed_certificate(certificate, names):
    return (packed_list(packed_text(name.encode("ascii")) for name in names)
            + packed_text(certificate.chain_pem) + packed_text(certificate.key_pem)
            + packed_text(certificate.staple) + packed_text(certificate.kind))


cdef bytes packed_clients(clients):
    """0: nobody is asked for a certificate; 1: who has none is served, too; 2: nobody else is."""
    if clients is None:
        return bytes(8)
    return (2 if clients.is_required else 1).to_bytes(4, "little") + packed_text(clients.authorities_pem)


cdef class _Credentials:
    """Certificates, ticket keys and challenges; each is replaced on its own.

    What clients have to show comes with the certificates, so that no handshake falls between."""

    cdef bytes certificates  # packed: there may be thousands, and the others change more often
    cdef list ticket_keys
    cdef dict challenges
    cdef object clients

    def __cinit__(self):
        self.certificates = packed_list(())
        self.ticket_keys = [os.urandom(48)]
        self.challenges = {}
        self.clients = None

    cdef bytes pack(self):
        return b"".join((
            CREDENTIALS_VERSION.to_bytes(4, "little"),
            packed_list(map(packed_text, self.ticket_keys)),
            packed_clients(self.clients),
            self.certificates,
            packed_list(packed_certificate(one, (name,)) for name, one in self.challenges.items())))


include "parts/engine_events.pxi"
include "parts/engine_origins.pxi"
include "parts/engine_access_records.pxi"


cdef bint is_present(nc_status status, str operation) except -1:
    """False where the client has left; every other failure raises."""
    if status == NC_OK:
        return True
    if status == NC_NOT_FOUND:
        return False
    check_status(status, operation)
    return False


@cython.no_gc_clear  # its end needs the slab
cdef class Engine:
    """Listeners are bound by the constructor, threads run after `start()`.

    Raises:
        OSError: the address cannot be bound.
        InvalidArgument: an option is outside its range.
    """

    cdef nc_engine *pointer
    cdef _Credentials credentials
    # Keeps the arena mapped for as long as threads may read it.
    cdef Slab slab
    cdef bint is_stopped
    cdef readonly uint32_t thread_count
    # Runs a callback at the end of the event loop's turn; None: each command wakes its thread.
    cdef object schedule
    cdef bint is_wake_due

    def __cinit__(self):
        self.pointer = NULL
        self.credentials = _Credentials()
        self.is_stopped = False

    def __init__(self, Slab slab not None, listen):
        cdef nc_engine_options options
        cdef int32_t error = 0
        cdef bytes host = listen.host.encode("ascii")
        if self.pointer != NULL:
            raise RuntimeError("Engine.__init__ was called twice")
        options.host = PyBytes_AS_STRING(host)
        options.port = listen.port
        options.thread_count = listen.thread_count
        options.connections_max = listen.connections_max
        options.requests_in_flight_max = listen.requests_in_flight_max
        options.request_line_bytes_max = listen.request_line_bytes_max
        options.header_bytes_max = listen.header_bytes_max
        options.field_count_max = listen.field_count_max
        options.header_timeout_ms = listen.header_timeout_ms
        options.idle_timeout_ms = listen.idle_timeout_ms
        options.body_timeout_ms = listen.body_timeout_ms
        options.send_timeout_ms = listen.send_timeout_ms
        options.access_ring_count = listen.access_ring_count
        options.access_text_bytes = listen.access_text_bytes
        options.client_bytes_per_s_min = listen.client_bytes_per_s_min
        options.proxy_protocol = listen.proxy_protocol
        options.alt_svc_port = listen.alt_svc_port
        options.buffer_bytes_max = listen.buffer_bytes_max
        cdef nc_status status = api.create(slab.open_pointer(), &options, &self.pointer, &error)
        if status == NC_SYSTEM:
            raise OSError(error, f"{os.strerror(error)}: `{listen.host}:{listen.port}`")
        is_present(status, "creating the engine")
        self.slab = slab
        self.thread_count = options.thread_count

    def __dealloc__(self):
        if self.pointer != NULL:
            with nogil:
                api.stop(self.pointer)
                api.destroy(self.pointer)
            self.pointer = NULL

    @property
    def port(self):
        """The port bound, also where 0 was asked for."""
        return api.port(self.pointer)

    def listen(self, str host, uint32_t port):
        """Serves one more address alike; before start().

        Raises:
            OSError: it cannot be bound.
            InvalidArgument: it is not numeric, or there are 8 already.
        """
        cdef int32_t error = 0
        cdef bytes text = host.encode("ascii")
        cdef int32_t status = api.listen(self.pointer, text, port, &error)
        if status == NC_SYSTEM:
            raise OSError(error, f"{os.strerror(error)}: `{host}:{port}`")
        check_status(status, "adding a listener")

    @property
    def event_fd(self):
        """Readable while events wait."""
        return api.event_fd(self.pointer)

    def start(self):
        """Starts the threads; once."""
        cdef int32_t error = 0
        check_status(api.start(self.pointer, &error), "starting the engine")

    def poll(self, int count=256):
        """Up to `count` events in order of arrival."""
        cdef nc_event *events[POLL_COUNT_MAX]
        cdef uint32_t taken = 0
        cdef uint32_t i
        cdef list result = []
        taken = api.poll(self.pointer, events, min(max(count, 0), <int>POLL_COUNT_MAX))
        try:
            for i in range(taken):
                result.append(event_object(events[i]))
        finally:
            for i in range(taken):
                api.event_free(self.pointer, events[i])
        return result

    def poll_access(self, uint32_t count=4096):
        """Whole access records, ACCESS_RECORD_BYTES each (layout: nc_access in neurocache.h)."""
        cdef bytes records = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>count * 64)
        cdef uint32_t taken = api.poll_access(
            self.pointer, <nc_access *>PyBytes_AS_STRING(records), count)
        return records if taken == count else records[:<Py_ssize_t>taken * 64]

    def poll_access_text(self, uint64_t capacity=1048576):
        """Whole nc_access_text records with their texts, up to `capacity` bytes."""
        cdef bytes records = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>capacity)
        cdef uint64_t taken = api.poll_access_text(
            self.pointer, <uint8_t *>PyBytes_AS_STRING(records), capacity)
        return records if taken == capacity else records[:<Py_ssize_t>taken]

    def set_sites(self, bytes table not None):
        """Puts a table of sites in force (layout: zig/src/rules/sites.zig).

        Raises:
            InvalidArgument: it is malformed; the old table stays.
        """
        check_status(
            api.set_sites(self.pointer, <const uint8_t *>PyBytes_AS_STRING(table),
                          <uint64_t>PyBytes_GET_SIZE(table)),
            "setting the sites")

    def read_site_counts(self, uint32_t count):
        """So many nc_site_counts, from row 0 on."""
        cdef bytes rows = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>(count * sizeof(nc_site_counts)))
        api.read_site_counts(self.pointer, <nc_site_counts *>PyBytes_AS_STRING(rows), count)
        return rows

    def are_sites_settled(self):
        """Whether every thread works with the newest table."""
        return api.sites_settled(self.pointer) == NC_OK

    def set_certificates(self, certificates, clients=None):
        """Answers TLS with these from now on; the first one where no name fits. None: no TLS.

        `clients` says which certificates they have to show; None: none. Of those that have the
        same `kind` only the first is tried now, and the others when a client asks for them.

        Raises:
            InvalidArgument: one is no PEM, too weak, or its key another's; the old ones stay.
        """
        packed = packed_list([packed_certificate(one, one.names) for one in certificates])
        self.put_credentials("certificates", (packed, clients))

    def set_ticket_keys(self, keys):
        """48 bytes each: the first one encrypts the tickets of TLS sessions, all decrypt them."""
        self.put_credentials("ticket_keys", list(keys))

    def set_challenges(self, challenges):
        """Certificates by name for who asks for `acme-tls/1` (RFC 8737)."""
        self.put_credentials("challenges", dict(challenges))

    cdef put_credentials(self, str name, value):
        cdef _Credentials wanted = _Credentials()
        cdef bytes table
        wanted.certificates, wanted.clients = (
            value if name == "certificates"
            else (self.credentials.certificates, self.credentials.clients))
        wanted.ticket_keys = value if name == "ticket_keys" else self.credentials.ticket_keys
        wanted.challenges = value if name == "challenges" else self.credentials.challenges
        table = wanted.pack()
        check_status(
            api.set_credentials(self.pointer, <const uint8_t *>PyBytes_AS_STRING(table),
                                <uint64_t>PyBytes_GET_SIZE(table)),
            f"setting the {name}")
        self.credentials = wanted

    def inform(self, uint64_t request, uint16_t status, bytes fields not None):
        """Sends a 1xx response; False: the client has left."""
        return self.tell(
            api.inform(self.pointer, request, status, <const uint8_t *>PyBytes_AS_STRING(fields),
                       <uint32_t>PyBytes_GET_SIZE(fields)),
            "informing")

    def read(self, uint64_t request, uint64_t count):
        """Grants `count` more body bytes; False: the client has left."""
        return self.tell(api.read(self.pointer, request, count), "reading")

    def answer(self, uint64_t request, uint16_t status, bytes fields not None, *, length,
               uint8_t outcome, uint64_t object_handle=0, uint64_t offset=0, bint close=False,
               bint more=False):
        """Starts the answer; with an object it is also its end. False: the client has left.

        With `more` a `write` follows at once, and the head waits for it.
        """
        cdef nc_response response
        response.headers = <const uint8_t *>PyBytes_AS_STRING(fields)
        response.headers_length = <uint32_t>PyBytes_GET_SIZE(fields)
        response.object = object_handle
        response.offset = offset
        response.length = NC_LENGTH_UNKNOWN if length is None else <uint64_t>length
        response.status = status
        response.outcome = outcome
        response.flags = (NC_RESPONSE_CLOSE if close else 0) | (NC_RESPONSE_MORE if more else 0)
        return self.tell(api.respond(self.pointer, request, &response), "answering")

    def write(self, uint64_t request, data):
        """Queues a copy of a part of the body; False: the client has left."""
        cdef Py_buffer view
        cdef nc_status status
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            if view.len >= NOGIL_WRITE_BYTES:
                with nogil:
                    status = api.write(
                        self.pointer, request, <const uint8_t *>view.buf, <uint64_t>view.len)
            else:
                status = api.write(
                    self.pointer, request, <const uint8_t *>view.buf, <uint64_t>view.len)
        finally:
            PyBuffer_Release(&view)
        return self.tell(status, "writing")

    def write_object(self, uint64_t request, uint64_t object_handle, uint64_t offset,
                     uint64_t length):
        """Queues stored bytes without a copy; False: the client has left."""
        return self.tell(
            api.write_object(self.pointer, request, object_handle, offset, length), "writing")

    def finish(self, uint64_t request):
        """Ends the body; False: the client has left."""
        return self.tell(api.finish(self.pointer, request), "finishing")

    def abort(self, uint64_t request):
        """Cuts the connection so that the client sees a broken body; False: it has left already."""
        return self.tell(api.abort(self.pointer, request), "aborting")

    def tunnel(self, uint64_t request, int descriptor, bytes fields not None, bytes rest not None, *,
               uint32_t idle_ms):
        """Answers 101 and joins the client to its origin's socket, which the engine then owns.

        `rest` is what the origin has sent behind its head. False: the client has left, and the
        socket is still the caller's.
        """
        cdef bytes said = fields + b"\r\n" + rest
        return self.tell(
            api.tunnel(self.pointer, request, descriptor, idle_ms,
                       <const uint8_t *>PyBytes_AS_STRING(said), <uint64_t>PyBytes_GET_SIZE(said),
                       <uint64_t>(PyBytes_GET_SIZE(fields) + 2)),
            "tunnelling")

    def command(self, uint64_t fetch, uint32_t verb, uint64_t number=0, bytes data not None=b"",
                about=None):
        """An NC_FETCH_COMMAND_* for a fetch, `about` an Origin or a Connection; False: nothing runs."""
        cdef void *pointer = NULL
        if isinstance(about, Origin):
            pointer = (<Origin>about).pointer
        elif isinstance(about, Connection):
            pointer = (<Connection>about).pointer
        cdef nc_status status = api.fetch_command(
            self.pointer, fetch, verb, number, pointer, <const uint8_t *>PyBytes_AS_STRING(data),
            <uint64_t>PyBytes_GET_SIZE(data))
        if status == NC_OK and isinstance(about, Connection):
            (<Connection>about).pointer = NULL
        return self.tell(status, "fetching")

    def say(self, uint32_t word, bytes key not None=b"", uint64_t number=0):
        """An NC_CONTROL_*, and what it gives."""
        return api.control(self.pointer, word, number, <const uint8_t *>PyBytes_AS_STRING(key),
                               <uint64_t>PyBytes_GET_SIZE(key))

    def notify_fill(self, uint64_t handle):
        """Followers of the fill look again: after advance, publish, complete and abort."""
        api.notify_fill(self.pointer, handle)

    def set_joinable(self, uint64_t handle, bint is_open):
        """Whether plain GETs for the key of this fill are answered from it natively."""
        api.set_joinable(self.pointer, handle, is_open)

    def defer_wakes(self, schedule):
        """From now on the engine's threads are woken once for all commands of a turn of the loop.

        `schedule` runs a callback soon, as `loop.call_soon` does. With None each command wakes its
        thread at once, as in the beginning.
        """
        self.schedule = schedule
        api.defer_wakes(self.pointer, schedule is not None)

    def wake(self):
        """Wakes the threads for which commands were queued."""
        self.is_wake_due = False
        api.wake(self.pointer)

    cdef bint tell(self, nc_status status, str operation) except -1:
        """What became of a command; the thread that carries it out is woken in time."""
        if self.schedule is not None and not self.is_wake_due:
            self.is_wake_due = True
            self.schedule(self.wake)
        return is_present(status, operation)

    def stats(self):
        """Counters since the start, by the names of nc_engine_stats."""
        cdef nc_engine_stats stats
        cdef int i
        api.read_stats(self.pointer, &stats)
        return {
            "connections_accepted": stats.connections_accepted,
            "connections_open": stats.connections_open,
            "connections_refused": stats.connections_refused,
            "requests": stats.requests,
            "hits_native": stats.hits_native,
            "hits_not_modified": stats.hits_not_modified,
            "hits_partial": stats.hits_partial,
            "handed_over": stats.slow_path,
            "shed": stats.shed,
            "bytes_received": stats.bytes_received,
            "bytes_sent": stats.bytes_sent,
            "rejected_400": stats.rejected_400,
            "rejected_408": stats.rejected_408,
            "rejected_414": stats.rejected_414,
            "rejected_431": stats.rejected_431,
            "rejected_501": stats.rejected_501,
            "rejected_505": stats.rejected_505,
            "timeouts_idle": stats.timeouts_idle,
            "timeouts_send": stats.timeouts_send,
            "timeouts_body": stats.timeouts_body,
            "access_recorded": stats.access_recorded,
            "access_dropped": stats.access_dropped,
            "text_dropped": stats.text_dropped,
            "requests_in_flight": stats.requests_in_flight,
            "buffer_bytes": stats.buffer_bytes,
            "buffer_pressure": stats.buffer_pressure,
            "buffer_drops": stats.buffer_drops,
            "outcomes": {OUTCOME_NAMES[i]: stats.outcomes[i] for i in range(NC_OUTCOME_COUNT)},
            "status_class": [stats.status_class[i] for i in range(6)],
            "hit_duration": [stats.hit_duration[i] for i in range(NC_DURATION_BUCKETS)],
            "hit_duration_sum_us": stats.hit_duration_sum_us,
            "other_duration": [stats.other_duration[i] for i in range(NC_DURATION_BUCKETS)],
            "other_duration_sum_us": stats.other_duration_sum_us,
        }

    def drain(self):
        """Stops accepting, closes idle connections, lets answers in flight end."""
        api.drain(self.pointer)

    def stop(self):
        """Ends the threads and closes every connection; idempotent. The slab may be closed then."""
        if self.is_stopped:
            return
        self.is_stopped = True
        with nogil:
            api.stop(self.pointer)

# cython: language_level=3, boundscheck=False, wraparound=False, binding=True
"""Python binding of the edge engine: polls its events and sends it responses.

Events are copied into Python objects, so they keep no native memory alive. This module does not
link the native library; it calls it through a function table from neuro._core.slab. Call all
methods from the event loop's thread. Engine threads never run Python.

zig/src/rules/site_table.zig builds the cache key of each request.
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
import struct

from neuro._core.slab import call_function
from neuro.abi import calls, records
from neuro.abi.encoding import encode
from neuro.errors import InvalidArgument

include "parts/engine_abi_declarations.pxi"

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
# Copying this many bytes costs more than releasing and reacquiring the GIL.
cdef Py_ssize_t NOGIL_WRITE_BYTES = 32768
cdef enum:
    POLL_COUNT_MAX = 256
    LISTENER_COUNT_MAX = 64 * 9  # Threads times addresses.


cdef object to_tls_entry(certificate, names):
    return records.TlsEntry(
        names=names, chain_pem=certificate.chain_pem, key_pem=certificate.key_pem,
        kind=certificate.kind)


cdef object replace_certificates(table, certificates, clients):
    """Return a `TlsTable` with other certificates and another policy for client certificates.

    Both change together, so that no handshake sees a mix.
    """
    policy = records.ClientAuthPolicy()
    if clients is not None:
        modes = records.ClientAuthMode
        mode = modes.REQUIRED if clients.is_required else modes.OPTIONAL
        policy = records.ClientAuthPolicy(mode=mode, ca_pem=clients.ca_pem)
    entries = [to_tls_entry(one, one.names) for one in certificates]
    return table._replace(certificates=entries, clients=policy)


include "parts/engine_events.pxi"
include "parts/engine_origins.pxi"
include "parts/engine_prefetch_log_filter.pxi"


cdef bint is_present(nc_status status, str operation) except -1:
    """Return False if the client has disconnected, and raise for any other failure."""
    if status == NC_OK:
        return True
    if status == NC_NOT_FOUND:
        return False
    check_status(status, operation)
    return False


@cython.no_gc_clear  # __dealloc__ needs the slab
cdef class Engine:
    """The native HTTP server. The constructor binds the listeners, and `start` runs the threads.

    `inherited` are the sockets for the primary address, as in `listen`.

    Raises:
        OSError: The address cannot be bound.
        InvalidArgument: An option is out of range.
    """

    cdef nc_engine *pointer
    # The `TlsTable` that is in effect. Each setter replaces a part of it.
    cdef object credentials
    # Keeps the arena mapped while engine threads may read it.
    cdef Slab slab
    cdef bint is_stopped
    # Schedules a callback on the event loop. If None, each command wakes its thread at once.
    cdef object schedule
    cdef bint is_wake_due

    def __cinit__(self):
        self.pointer = NULL
        self.credentials = records.TlsTable(
            ticket_keys=[os.urandom(48)], clients=records.ClientAuthPolicy(), certificates=[],
            challenges=[])
        self.is_stopped = False

    def __init__(self, Slab slab not None, listen, inherited=()):
        cdef nc_engine_options options
        cdef int32_t error = 0
        if self.pointer != NULL:
            raise RuntimeError("Engine.__init__ was called twice")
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
        options.http3 = listen.http3
        options.buffer_bytes_max = listen.buffer_bytes_max
        options.socket_bytes_max = listen.socket_bytes_max
        cdef bytes spill_directory = os.fsencode(listen.spill_directory or "")
        options.spill_directory = <const char *>spill_directory if spill_directory else NULL
        options.spill_bytes_max = listen.spill_bytes_max
        options.spill_body_bytes_max = listen.spill_body_bytes_max
        options.spill_files_max = listen.spill_files_max
        options.spill_free_bytes_min = listen.spill_free_bytes_min
        cdef nc_status status = api.create(slab.open_pointer(), &options, &self.pointer, &error)
        if status == NC_SYSTEM:
            raise OSError(error, os.strerror(error))
        is_present(status, "creating the engine")
        self.slab = slab
        try:
            self.listen(listen.host, listen.port, inherited)
        except BaseException:
            self.stop()
            raise

    def __dealloc__(self):
        if self.pointer != NULL:
            with nogil:
                api.stop(self.pointer)
                api.destroy(self.pointer)
            self.pointer = NULL

    @property
    def port(self):
        """The bound port, which the kernel chooses if 0 was requested."""
        return api.port(self.pointer)

    def listen(self, str host, uint32_t port, inherited=()):
        """Listen on an additional address. Call before `start`.

        Args:
            inherited: Descriptors of nonblocking sockets that already listen on the address, at
                most one per thread. The engine duplicates them.

        Raises:
            OSError: The address cannot be bound.
            InvalidArgument: `host` is not numeric, or 8 addresses were already added.
        """
        cdef int32_t error = 0
        cdef bytes text = host.encode("ascii")
        cdef bytes packed = struct.pack(f"{len(inherited)}i", *inherited)
        cdef int32_t status = api.listen(
            self.pointer, text, port, <const int32_t *>PyBytes_AS_STRING(packed), len(inherited),
            &error)
        if status == NC_SYSTEM:
            raise OSError(error, f"{os.strerror(error)}: `{host}:{port}`")
        check_status(status, "adding a listener")

    def list_listeners(self):
        """Return the descriptors of the listening sockets, which the engine still owns."""
        cdef int32_t found[LISTENER_COUNT_MAX]
        cdef uint32_t count = api.list_listeners(self.pointer, found, LISTENER_COUNT_MAX)
        return [found[at] for at in range(count)]

    @property
    def event_fd(self):
        """A descriptor that is readable while events are queued."""
        return api.event_fd(self.pointer)

    def start(self):
        """Start the engine threads. Call once."""
        cdef int32_t error = 0
        check_status(api.start(self.pointer, &error), "starting the engine")

    def poll(self, int count=256):
        """Pop up to `count` events, oldest first."""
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
        """Pop up to `count` nc_access records of ACCESS_RECORD_BYTES each."""
        cdef bytes records = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>count * 64)
        cdef uint32_t taken = api.poll_access(
            self.pointer, <nc_access *>PyBytes_AS_STRING(records), count)
        return records if taken == count else records[:<Py_ssize_t>taken * 64]

    def poll_access_tail(self, uint64_t capacity=1048576):
        """Pop JSON lines of the access log's live tail, up to `capacity` bytes."""
        cdef bytes records = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>capacity)
        cdef uint64_t taken = api.poll_access_tail(
            self.pointer, <uint8_t *>PyBytes_AS_STRING(records), capacity)
        return records if taken == capacity else records[:<Py_ssize_t>taken]

    def poll_history(self, uint32_t part, uint64_t capacity=1048576):
        """Pop the records of an NC_HISTORY_* part, up to `capacity` bytes."""
        cdef bytes records = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>capacity)
        cdef uint64_t taken = api.poll_history(
            self.pointer, part, <uint8_t *>PyBytes_AS_STRING(records), capacity)
        return records[:<Py_ssize_t>taken]

    def set_sites(self, bytes table not None):
        """Replace the site table with an encoded `SiteTable`.

        Raises:
            InvalidArgument: The table is malformed. The old one stays active.
        """
        check_status(
            api.set_sites(self.pointer, <const uint8_t *>PyBytes_AS_STRING(table),
                          <uint64_t>PyBytes_GET_SIZE(table)),
            "setting the sites")

    def read_site_counts(self, uint32_t count):
        """Return the first `count` rows of per-site counters as packed nc_site_counts."""
        cdef bytes rows = PyBytes_FromStringAndSize(NULL, <Py_ssize_t>(count * sizeof(nc_site_counts)))
        api.read_site_counts(self.pointer, <nc_site_counts *>PyBytes_AS_STRING(rows), count)
        return rows

    def are_sites_settled(self):
        """Whether every engine thread uses the newest site table."""
        return api.sites_settled(self.pointer) == NC_OK

    def set_certificates(self, certificates, clients=None):
        """Replace the TLS certificates. The first is the default; an empty list disables TLS.

        `clients` configures client certificates, and None disables them. Only the first certificate
        of each `kind` is validated now; the others are loaded on first use.

        Raises:
            InvalidArgument: A certificate is not PEM, or its key is too weak or does not match. The
                old certificates stay active.
        """
        wanted = replace_certificates(self.credentials, certificates, clients)
        self.put_credentials("certificates", wanted)

    def accepts_certificates(self, certificates, clients=None):
        """Whether `set_certificates` would succeed. Changes nothing."""
        wanted = replace_certificates(self.credentials, certificates, clients)
        # A stopped engine returns None. It ignores new certificates, so they cause no error.
        return calls.check_credentials(self, encode(wanted._replace(challenges=[]))) is not False

    def set_ticket_keys(self, keys):
        """Replace the 48-byte TLS session ticket keys. The first encrypts, and all decrypt."""
        self.put_credentials("ticket keys", self.credentials._replace(ticket_keys=list(keys)))

    def set_challenges(self, challenges):
        """Replace the `acme-tls/1` challenge certificates (RFC 8737), keyed by host name."""
        entries = [to_tls_entry(one, (name,)) for name, one in challenges.items()]
        self.put_credentials("challenges", self.credentials._replace(challenges=entries))

    cdef put_credentials(self, str name, wanted):
        if calls.set_credentials(self, encode(wanted)) is False:
            raise InvalidArgument(f"setting the {name}: the engine has rejected them")
        self.credentials = wanted

    def read(self, uint64_t request, uint64_t count):
        """Grant credit for `count` request body bytes. Returns False after a disconnect."""
        return self.check_command(api.read(self.pointer, request, count), "reading")

    def respond(self, uint64_t request, uint16_t status, bytes headers not None, *, length,
               uint8_t outcome, uint64_t object_handle=0, uint64_t offset=0, bint close=False,
               bint more=False):
        """Start the response. Returns False if the client has disconnected.

        With `object_handle`, the body is that object and the response needs no further calls. With
        `more`, the headers are held back for a `write` that follows immediately.
        """
        cdef nc_response response
        response.headers = <const uint8_t *>PyBytes_AS_STRING(headers)
        response.headers_length = <uint32_t>PyBytes_GET_SIZE(headers)
        response.object = object_handle
        response.offset = offset
        response.length = NC_LENGTH_UNKNOWN if length is None else <uint64_t>length
        response.status = status
        response.outcome = outcome
        response.flags = (NC_RESPONSE_CLOSE if close else 0) | (NC_RESPONSE_MORE if more else 0)
        return self.check_command(api.respond(self.pointer, request, &response), "responding")

    def write(self, uint64_t request, data):
        """Queue a copy of body bytes. Returns False if the client has disconnected."""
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
        return self.check_command(status, "writing")

    def write_object(self, uint64_t request, uint64_t object_handle, uint64_t offset,
                     uint64_t length):
        """Queue a range of a stored object without copying. Returns False after a disconnect."""
        return self.check_command(
            api.write_object(self.pointer, request, object_handle, offset, length), "writing")

    def finish(self, uint64_t request):
        """End the response body. Returns False if the client has disconnected."""
        return self.check_command(api.finish(self.pointer, request), "finishing")

    def abort(self, uint64_t request):
        """Abort the response, so that the client sees an error. Returns False after a disconnect.
        """
        return self.check_command(api.abort(self.pointer, request), "aborting")

    def command(self, uint64_t fetch, uint32_t opcode, uint64_t number=0, bytes data not None=b"",
                Origin subject=None):
        """Send an NC_FETCH_COMMAND_* to a fetch. Returns False if the engine is not running.

        `subject` is the origin that the command needs, if any.
        """
        cdef nc_origin *pointer = NULL if subject is None else subject.pointer
        cdef nc_status status = api.fetch_command(
            self.pointer, fetch, opcode, number, pointer, <const uint8_t *>PyBytes_AS_STRING(data),
            <uint64_t>PyBytes_GET_SIZE(data))
        return self.check_command(status, "fetching")

    def call_function(self, str name not None, bytes arguments not None):
        """Call a function of this engine with encoded arguments. `neuro.abi.calls` wraps this."""
        return call_function(name, <size_t>self.pointer, arguments)

    def defer_wakes(self, schedule):
        """Batch wake-ups, so that engine threads are woken once per event loop iteration.

        `schedule` runs a callback soon, like `loop.call_soon`. None restores the default, in which
        each command wakes its thread immediately.
        """
        self.schedule = schedule
        api.defer_wakes(self.pointer, schedule is not None)

    def wake(self):
        """Wake the engine threads that have queued commands."""
        self.is_wake_due = False
        api.wake(self.pointer)

    cdef bint check_command(self, nc_status status, str operation) except -1:
        """Schedule a deferred wake-up if necessary, and check a command's status."""
        if self.schedule is not None and not self.is_wake_due:
            self.is_wake_due = True
            self.schedule(self.wake)
        return is_present(status, operation)

    def stats(self):
        """Return the counters of nc_engine_stats, cumulative since the start."""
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
            "slow_path": stats.slow_path,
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
            "requests_aborted": stats.requests_aborted,
            "auth_allowed": stats.auth_allowed,
            "auth_denied": stats.auth_denied,
            "auth_errors": stats.auth_errors,
            "challenges_issued": stats.challenges_issued,
            "challenge_passes_accepted": stats.challenge_passes_accepted,
            "challenge_passes_rejected": stats.challenge_passes_rejected,
            "tunnels_open": stats.tunnels_open,
            "tunnels_joined": stats.tunnels_joined,
            "tunnels_dropped": stats.tunnels_dropped,
            "spill_bytes": stats.spill_bytes,
            "spill_errors": stats.spill_errors,
            "outcomes": {OUTCOME_NAMES[i]: stats.outcomes[i] for i in range(NC_OUTCOME_COUNT)},
            "status_class": [stats.status_class[i] for i in range(6)],
            "hit_duration": [stats.hit_duration[i] for i in range(NC_DURATION_BUCKETS)],
            "hit_duration_sum_us": stats.hit_duration_sum_us,
            "other_duration": [stats.other_duration[i] for i in range(NC_DURATION_BUCKETS)],
            "other_duration_sum_us": stats.other_duration_sum_us,
        }

    def drain(self):
        """Stop accepting, close idle connections and let responses in progress finish."""
        api.drain(self.pointer)

    def pause(self):
        """Stop the threads until `resume`, without closing any connection."""
        check_status(api.pause(self.pointer), "pausing the engine")

    def resume(self):
        """Start the threads again after `pause`."""
        check_status(api.resume(self.pointer), "resuming the engine")

    def open_http3(self):
        """Open the UDP port if `set_certificates` could not. Does nothing during a drain.

        Raises:
            OSError: The port cannot be bound.
        """
        cdef int32_t error = api.open_http3(self.pointer)
        if error:
            raise OSError(error, os.strerror(error))

    def close_http3(self):
        """Close the HTTP/3 connections and release the UDP port. The engine must be paused."""
        check_status(api.close_http3(self.pointer), "closing HTTP/3")

    def end_tunnels(self):
        """Make a draining engine end its WebSockets with a Close frame."""
        api.end_tunnels(self.pointer)

    def probe_threads(self, uint32_t count):
        """Probe each thread, and return the ID of one that missed the last `count` probes, or 0."""
        return api.probe_threads(self.pointer, count)

    def stop(self):
        """Stop the threads and close all connections, so that the slab can be closed. Idempotent.
        """
        if self.is_stopped:
            return
        self.is_stopped = True
        with nogil:
            api.stop(self.pointer)

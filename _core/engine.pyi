"""Type stubs for the edge engine binding. Call it only from the event loop's thread."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol, Self, final

from neuro._core.slab import Slab
from neuro.abi.encoding import Encoded
from neuro.abi.records import Bucket, SiteTable
from neuro.telemetry.schemas.counters import EngineOriginStats, EngineStats

OUTCOME_HIT: Final[int]
OUTCOME_MISS: Final[int]
OUTCOME_REVALIDATED: Final[int]
OUTCOME_STALE: Final[int]
OUTCOME_COLLAPSED: Final[int]
OUTCOME_BYPASS: Final[int]
OUTCOME_ERROR: Final[int]
OUTCOME_OBJECT_API: Final[int]
OUTCOME_PREFETCHED: Final[int]
WRITE_HIGH_BYTES: Final[int]
ACCESS_RECORD_BYTES: Final[int]

@final
class RequestEvent:
    """A request that the engine passes to Python. It holds copies of all native data."""

    request: int
    method: bytes
    target: bytes
    authority: bytes
    key: bytes
    headers: list[tuple[bytes, bytes]]
    minor_version: int
    content_length: int | None
    has_body: bool
    is_object_api: bool
    scheme: bytes
    client_address: str
    client_networks: tuple[bytes, bytes]
    is_relayed: bool
    is_from_node: bool
    decision: object
    """Kept for `neuro.edge.sites.rule_table`."""
    peer_is_loopback: bool
    peer_address: str
    peer_port: int
    serial: int
    is_report: bool
    payload: bytes

@final
class BodyEvent:
    request: int
    data: bytes
    is_last: bool

@final
class WritableEvent:
    request: int

@final
class ClosedEvent:
    """A request's last event: the response completed, or the client disconnected or timed out."""

    request: int
    is_complete: bool

@final
class FetchEvent:
    """An event of an origin fetch; see NC_FETCH_EVENT_* in neurocache.h."""

    kind: int
    fetch: int
    number: int
    length: int | None
    payload: bytes
    data: bytes
    is_last: bool

Event = RequestEvent | BodyEvent | WritableEvent | ClosedEvent | FetchEvent

@final
class Origin:
    """The engine's connection pool for an origin or peer. `options` fill nc_origin_options."""

    def __init__(self, engine: Engine, **options: int) -> None: ...
    @property
    def number(self) -> int: ...
    def share_load(self, other: Origin) -> None: ...
    def secure(
        self,
        ca_file: bytes | None,
        certificate: bytes | None,
        key: bytes | None,
        name: bytes | None,
    ) -> bool: ...
    def publish(self, addresses: bytes, ttl_ms: int | None) -> None: ...
    def set_limit(self, connections_max: int, is_configured: bool) -> None: ...
    def allow(self, count: int, is_scarce: bool) -> int: ...
    def use_bucket(self, bucket: Encoded[Bucket]) -> None: ...
    def close(self) -> None: ...
    def stats(self) -> EngineOriginStats: ...

@final
class OriginSet:
    """The engine's load balancer, circuit breakers and retry budget for some origins."""

    def __init__(
        self,
        engine: Engine,
        members: list[tuple[Origin, Any]],
        *,
        breaker_failures: int,
        breaker_open_ms: int,
        method: int = 0,
        retries_max: int = 0,
        retry_budget_percent: int = 0,
        failure_statuses: set[int] = ...,
    ) -> None: ...
    @property
    def number(self) -> int: ...
    def set_health(self, index: int, health: int, now_ms: int) -> None: ...
    def read_state(self, index: int, now_ms: int) -> dict[str, int]: ...
    def restore_breaker(
        self, index: int, failure_count: int, backoff: int, wait_ms: int, now_ms: int
    ) -> None: ...
    def take_unreported(self, index: int, outcome: int) -> int: ...

@final
class _Certificate(Protocol):
    """A certificate chain and private key in PEM, with the host names that they serve."""

    @property
    def names(self) -> tuple[str, ...]: ...
    @property
    def chain_pem(self) -> bytes: ...
    @property
    def key_pem(self) -> bytes: ...
    @property
    def kind(self) -> bytes: ...

class _ClientCheck(Protocol):
    """Client certificate (mTLS) settings: the trusted CAs, and whether one is required."""

    @property
    def ca_pem(self) -> bytes: ...
    @property
    def is_required(self) -> bool: ...

@final
class Engine:
    """The native HTTP server. The constructor binds the listeners, and `start` runs the threads."""

    def __init__(self, slab: Slab, listen: Any, inherited: Sequence[int] = ()) -> None:
        """Create the engine from a `ListenSettings`. Raises OSError if binding fails."""
    @property
    def port(self) -> int: ...
    def listen(self, host: str, port: int, inherited: Sequence[int] = ()) -> None:
        """Listen for clients on an additional address. Call this before `start`."""
    @property
    def event_fd(self) -> int: ...
    def start(self) -> None: ...
    def poll(self, count: int = 256) -> list[Event]: ...
    def poll_access(self, count: int = 4096) -> bytes:
        """Remove and return up to `count` binary access records, one per finished request.

        The result is a concatenation of `nc_access` structs of `ACCESS_RECORD_BYTES` each.
        """
    def poll_history(self, part: int, capacity: int = 1_048_576) -> bytes:
        """Remove and return up to `capacity` bytes of the records of an `NC_HISTORY_*` part."""
    def poll_access_tail(self, capacity: int = 1_048_576) -> bytes:
        """Remove and return up to `capacity` bytes of JSON lines of the access log's live tail."""
    def set_sites(self, table: Encoded[SiteTable]) -> None:
        """Replace the site table. If `table` is malformed, the old one stays active."""
    def read_site_counts(self, count: int) -> bytes:
        """Return the traffic counters of the first `count` sites, as `nc_site_counts` structs."""
    def are_sites_settled(self) -> bool: ...
    def set_certificates(
        self, certificates: Iterable[_Certificate], clients: _ClientCheck | None = None
    ) -> None:
        """Replace the TLS certificates. The first is the default; an empty list disables TLS."""

    def accepts_certificates(
        self, certificates: Iterable[_Certificate], clients: _ClientCheck | None = None
    ) -> bool:
        """Whether `set_certificates` would succeed. Changes nothing."""
    def set_ticket_keys(self, keys: Iterable[bytes]) -> None:
        """Replace the 48-byte TLS session ticket keys. The first encrypts, and all decrypt."""
    def set_challenges(self, challenges: Mapping[str, _Certificate]) -> None:
        """Replace the `acme-tls/1` challenge certificates (RFC 8737), keyed by host name."""
    # The request methods return False if the client has disconnected. That is not an error.
    def read(self, request: int, count: int) -> bool: ...
    def respond(
        self,
        request: int,
        status: int,
        headers: bytes,
        *,
        length: int | None,
        outcome: int,
        object_handle: int = 0,
        offset: int = 0,
        close: bool = False,
        more: bool = False,
    ) -> bool: ...
    def write(self, request: int, data: bytes | bytearray | memoryview) -> bool: ...
    def write_object(self, request: int, object_handle: int, offset: int, length: int) -> bool: ...
    def finish(self, request: int) -> bool: ...
    def abort(self, request: int) -> bool: ...
    def command(
        self,
        fetch: int,
        opcode: int,
        number: int = 0,
        data: bytes = b"",
        subject: Origin | None = None,
    ) -> bool: ...
    def call_function(self, name: str, arguments: bytes) -> bytes: ...
    def defer_wakes(self, schedule: Callable[[Callable[[], None]], object] | None) -> None: ...
    def wake(self) -> None: ...
    def stats(self) -> EngineStats: ...
    def drain(self) -> None: ...
    def list_listeners(self) -> list[int]: ...
    def pause(self) -> None: ...
    def resume(self) -> None: ...
    def open_http3(self) -> None: ...
    def close_http3(self) -> None: ...
    def end_tunnels(self) -> None: ...
    def probe_threads(self, count: int) -> int: ...
    def stop(self) -> None: ...

@final
class ClientQuota:
    """A limit on the records selected for each client. Clients whose hashes collide share it."""

    def __init__(self, count_max: int) -> None: ...

@final
class RequestCountTable:
    """Request counts of stored objects, in a table of fixed size with 24 bytes per slot."""

    growth_slots_max: int
    """The size from which the table stops growing, if that is below `slot_count`."""
    requests_min: int
    """Requests from which an object is new."""

    def __new__(cls, slot_count: int = ...) -> Self: ...
    def count(self, records: bytes, quota: ClientQuota) -> None:
        """Count the requests in packed access records. `quota` limits only the new objects."""
    def add(self, handle: int, count: int) -> None:
        """Add to an object's request count, without changing the totals."""
    def report_now(self, handle: int) -> None:
        """Let `take_new` return a counted object, even if it has fewer than `requests_min`."""
    def take_totals(self) -> tuple[int, int]:
        """Return and reset the totals: hits and misses, and bytes sent."""
    def take_new(self) -> list[int]:
        """Return the handles of the objects that have reached `requests_min` since the last call.

        Pass each handle to `track` or `forget`.
        """
    def track(self, handle: int) -> bool:
        """Protect an object's counter from eviction until `forget`. Returns False if full."""
    def take(self, handle: int) -> int:
        """Return and reset an object's request count."""
    def get_requested_s(self, handle: int) -> float:
        """Return the Unix time of an object's last request or `add`, or 0 if there is none."""
    def forget(self, handle: int) -> None:
        """Stop tracking an object. A later request can report it as new again."""

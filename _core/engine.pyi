"""Types of neuro._core.engine: the native HTTP edge, driven from the event loop's thread."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Protocol, final

from neuro._core.slab import Slab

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
    """A request that the engine does not answer by itself. Owns its bytes: nothing native is kept alive."""

    request: int
    method: bytes
    target: bytes
    authority: bytes
    key: bytes
    fields: list[tuple[bytes, bytes]]
    minor_version: int
    content_length: int | None
    has_body: bool
    expects_continue: bool
    is_object_api: bool
    is_stale_hit: bool
    is_upgrade: bool
    scheme: bytes
    client_address: str
    client_networks: tuple[bytes, bytes]
    is_relayed: bool
    peer_is_loopback: bool
    peer_address: str
    peer_port: int
    received_ms: int
    serial: int
    is_report: bool
    fetch: int
    note: bytes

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
    """The request is over: finished in full, or the client left or timed out."""

    request: int
    is_complete: bool

@final
class NewsEvent:
    """What has become of a fetch, or what else a thread has to say: NC_NEWS_* in neurocache.h."""

    news: int
    fetch: int
    number: int
    length: int | None
    minor_version: int
    note: bytes
    data: bytes
    is_last: bool
    has_socket: bool
    has_extra_bytes: bool

Event = RequestEvent | BodyEvent | WritableEvent | ClosedEvent | NewsEvent

@final
class Origin:
    """One origin or other node; `options` are those of nc_origin_options."""

    def __init__(self, engine: Engine, **options: int) -> None: ...
    @property
    def number(self) -> int: ...
    def secure(
        self, authorities: bytes | None, certificate: bytes | None, key: bytes | None
    ) -> bool: ...
    def allow(self, count: int, is_scarce: bool) -> int: ...
    def close(self) -> None: ...
    def stats(self) -> dict[str, Any]: ...

@final
class Connection:
    """Takes a connected socket over, until it is given to the engine or closed."""

    def __init__(
        self, origin: Origin, descriptor: int, is_tls: bool, name: bytes | None
    ) -> None: ...
    def shake(self) -> tuple[int, bytes]: ...
    def close(self) -> None: ...

class _Certificate(Protocol):
    """A certificate with its chain and key, both PEM, and the names it is for."""

    @property
    def names(self) -> tuple[str, ...]: ...
    @property
    def chain_pem(self) -> bytes: ...
    @property
    def key_pem(self) -> bytes: ...
    @property
    def kind(self) -> bytes: ...

class _ClientCheck(Protocol):
    """Whose certificates clients show, as PEM."""

    @property
    def authorities_pem(self) -> bytes: ...
    @property
    def is_required(self) -> bool: ...

@final
class Engine:
    """Listeners are bound by the constructor (OSError with errno on failure), threads run after start()."""

    def __init__(self, slab: Slab, listen: Any) -> None:
        """`listen` has the fields of nc_engine_options: neuro.engine.settings.ListenSettings."""
    @property
    def port(self) -> int: ...
    def listen(self, host: str, port: int) -> None:
        """Serves one more address alike; before start()."""
    @property
    def event_fd(self) -> int: ...
    def start(self) -> None: ...
    def poll(self, count: int = 256) -> list[Event]: ...
    def poll_access(self, count: int = 4096) -> bytes:
        """Whole nc_access records, ACCESS_RECORD_BYTES each."""
    def poll_access_text(self, capacity: int = 1_048_576) -> bytes:
        """Whole nc_access_text records with their texts."""
    def set_sites(self, table: bytes) -> None:
        """Puts a table of sites in force; the old one stays when this one is malformed."""
    def read_site_counts(self, count: int) -> bytes:
        """So many nc_site_counts, from row 0 on."""
    def are_sites_settled(self) -> bool: ...
    def set_certificates(
        self, certificates: Iterable[_Certificate], clients: _ClientCheck | None = None
    ) -> None:
        """Answers TLS with these from now on; the first one where no name fits. None: no TLS."""
    def set_ticket_keys(self, keys: Iterable[bytes]) -> None:
        """48 bytes each: the first one encrypts the tickets of TLS sessions, all decrypt them."""
    def set_challenges(self, challenges: Mapping[str, _Certificate]) -> None:
        """Certificates by name for who asks for `acme-tls/1` (RFC 8737)."""
    # Each of these gives False when the client has left already: not an error, stop working for it.
    def inform(self, request: int, status: int, fields: bytes) -> bool: ...
    def read(self, request: int, count: int) -> bool: ...
    def answer(
        self,
        request: int,
        status: int,
        fields: bytes,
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
    def tunnel(
        self, request: int, descriptor: int, fields: bytes, rest: bytes, *, idle_ms: int
    ) -> bool:
        """Answers 101 and joins the client to its origin's socket, which the engine then owns."""
    def command(
        self,
        fetch: int,
        verb: int,
        number: int = 0,
        data: bytes = b"",
        about: Origin | Connection | None = None,
    ) -> bool: ...
    def say(self, word: int, key: bytes = b"", number: int = 0) -> int: ...
    @property
    def thread_count(self) -> int: ...
    def notify_fill(self, handle: int) -> None: ...
    def set_joinable(self, handle: int, is_open: bool) -> None: ...
    def defer_wakes(self, schedule: Callable[[Callable[[], None]], object] | None) -> None: ...
    def wake(self) -> None: ...
    def stats(self) -> dict[str, object]: ...
    def drain(self) -> None: ...
    def stop(self) -> None: ...

@final
class AskedTable:
    """How often each of up to 65,536 stored objects was asked for; 1 MiB, whatever the traffic."""

    def count(self, records: bytes) -> None:
        """Takes whole access records."""
    def take_totals(self) -> tuple[int, int, int]:
        """Since the last call: requests for stored objects, bytes sent, requests to an origin."""
    def take_new(self) -> list[int]:
        """Handles of objects seen for the first time; each is then followed, or forgotten."""
    def follow(self, handle: int) -> bool:
        """Keeps its count until `forget`; False: there is no room."""
    def take(self, handle: int) -> int:
        """Requests for it since the last call."""
    def forget(self, handle: int) -> None:
        """Its place may go to another; if it is asked for again later, it is new again."""

def count_visits(records: bytes, with_cookies: bool) -> dict[str, int]: ...
def pick_visits(
    records: bytes, seed: int, share: int, client_count_max: int, with_cookies: bool
) -> bytes:
    """Those access records that neuro.prefetch.sessionizer may look at, in their order."""

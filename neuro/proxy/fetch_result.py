"""Where the answer to a request comes from: what neuro.proxy gets, and answers with.

Owns the types and nothing else. A result with a body or a run that is not started yet is to be
carried out or closed by whoever gets it (`OriginFetcher.settle`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro.record_decorator import record

if TYPE_CHECKING:
    from neuro.cache import Serve, StoredResponse
    from neuro.errors import UpstreamError
    from neuro.http.content.ranges import Span
    from neuro.http.headers import Headers
    from neuro.proxy.cache_fill import FillRun
    from neuro.proxy.lookup_result import LookupResult
    from neuro.rules.response_transform import BodySource
    from neuro.upstream.response import UpstreamResponse


@record(frozen=True, slots=True)
class Filling:
    """The response is being stored; `run` has not been started yet."""

    run: FillRun
    fields: Headers
    status: int
    shown: Span | None = None  # the part that the origin sent
    peer: int = 0  # the node that it comes from; 0: an origin


@record(frozen=True, slots=True)
class Relayed:
    """What another node has stored goes to one client only."""

    stored: StoredResponse
    body: BodySource
    peer: int


@record(frozen=True, slots=True)
class Streaming:
    """The response goes to one client only."""

    response: BodySource
    fields: Headers
    reason: str


@record(frozen=True, slots=True)
class Freshened:
    """The stored response holds, with new fields."""

    stored: StoredResponse
    status: int


@record(frozen=True, slots=True)
class Fallback:
    """A stale answer instead of the origin's error."""

    serve: Serve


@record(frozen=True, slots=True)
class Failed:
    """The origin gave no answer."""

    error: UpstreamError


@record(frozen=True, slots=True)
class Sliced:
    """The response is kept in slices, of which the first may be on its way.

    `found` is its manifest; whoever gets this releases it.
    """

    found: LookupResult
    status: int


FetchResult = Filling | Relayed | Streaming | Freshened | Fallback | Failed | Sliced


@record(frozen=True, slots=True)
class Stored:
    """The cache has it. `waited_for` is why another request asked the origin, if it did."""

    serve: Serve
    waited_for: bytes | None


@record(frozen=True, slots=True)
class Rejected:
    """The rules of caching turn the request down."""

    status: int
    reason: str


@record(frozen=True, slots=True)
class Switched:
    """The origin leaves HTTP together with the client."""

    response: UpstreamResponse
    fields: Headers


@record(frozen=True, slots=True)
class Waited:
    """Nothing yet: another request was answered meanwhile, so it is worth another look."""

    forward: bytes


Source = FetchResult | Stored | Rejected | Switched

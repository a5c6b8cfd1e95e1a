"""What the life of a request can turn into: the plans that the edge carries out.

Owns the types and nothing else. A plan is complete: whoever carries it out decides nothing more.
"""

from __future__ import annotations

from enum import Enum

from neuro.cache.entry_meta import EntryMeta
from neuro.cache.http_messages import StoredResponse
from neuro.cache.outcome import Outcome
from neuro.cache.slices.partial_content import JoinPlan
from neuro.http.content.ranges import Span
from neuro.http.headers import Headers
from neuro.native import call_caching_rule
from neuro.record_decorator import record


@record(frozen=True, slots=True)
class Reply:
    """An answer from a stored response: head, and which bytes of the body follow.

    `length` is None where no Content-Length may be told: a 304, or a body still of unknown length;
    and where `parts`, each with its Content-Range, are to be framed as one body.
    """

    status: int
    fields: Headers
    offset: int
    length: int | None
    parts: tuple[tuple[bytes, Span], ...] = ()


@record(frozen=True, slots=True)
class Serve:
    """Answer from the stored response; `refresh` is a revalidation to start in the background."""

    stored: StoredResponse
    reply: Reply
    outcome: Outcome
    reason: str
    refresh: Revalidate | None = None


@record(frozen=True, slots=True)
class Revalidate:
    """Ask the origin whether the stored response still holds; `fields` carry its validators.

    `method` is GET or HEAD; `forward` is the `fwd` of Cache-Status. For `slice_number` see Fetch.
    """

    stored: StoredResponse
    method: bytes
    fields: Headers
    forward: bytes
    reason: str
    may_collapse: bool
    slice_number: int | None = None
    may_slice: bool = False


@record(frozen=True, slots=True)
class Fetch:
    """Ask the origin; the response may be stored. `stored` is what it might update or replace.

    With `may_slice` a response may be kept in slices; `slice_number` is the first one that `fields`
    ask for in place of the client's own range.
    """

    method: bytes
    fields: Headers
    forward: bytes
    reason: str
    may_collapse: bool
    stored: StoredResponse | None = None
    slice_number: int | None = None
    may_slice: bool = False

    def as_sliceable(self) -> Fetch:
        """The same question, whose answer may lead to slices."""
        return Fetch(
            self.method,
            self.fields,
            self.forward,
            self.reason,
            self.may_collapse,
            self.stored,
            self.slice_number,
            may_slice=True,
        )


@record(frozen=True, slots=True)
class PassThrough:
    """Ask the origin and store nothing."""

    method: bytes
    fields: Headers
    forward: bytes
    reason: str


@record(frozen=True, slots=True)
class Reject:
    """Answer with an error of our own."""

    status: int
    reason: str


Plan = Serve | Revalidate | Fetch | PassThrough | Reject


@record(frozen=True, slots=True)
class MarkerPlan:
    """The Vary marker for the primary key: status 200, no fields, never expires."""

    key: bytes
    flags: int
    born_s: int
    meta: EntryMeta
    is_native: bool = True
    """Whether the origin sees the selecting fields as clients send them."""

    @property
    def body(self) -> bytes:
        """How the key of a variant is made, for the native engine (zig/src/proxy/variant.zig)."""
        arguments = (self.meta.nonce, self.meta.vary_names, self.is_native)
        return bytes(call_caching_rule("marker_body", *arguments))


@record(frozen=True, slots=True)
class StorePlan:
    """Store the response at `key` and answer from it.

    `fields` go to the slab as they are. `delete` lists keys to drop first, `marker` an object to
    store once the response is published. `may_share` says whether waiting requests may use it;
    where False they must be released at once. With `join` what arrives is a part: the stored body
    is copied around it, and `body_length` is the length of the result.
    """

    key: bytes
    status: int
    fields: Headers
    body_length: int | None
    born_s: int
    expires_s: int
    stale_while_revalidate_s: int
    stale_if_error_s: int
    last_modified_s: int
    flags: int
    meta: EntryMeta
    reason: str
    may_share: bool
    marker: MarkerPlan | None = None
    delete: tuple[bytes, ...] = ()
    delete_groups: tuple[tuple[bytes, bytes], ...] = ()
    join: JoinPlan | None = None

    def as_stored(self) -> StoredResponse:
        """The stored response this becomes, to build replies from while the body still arrives."""
        return StoredResponse(
            key=self.key,
            status=self.status,
            fields=self.fields,
            body_length=self.body_length,
            born_s=self.born_s,
            expires_s=self.expires_s,
            stale_while_revalidate_s=self.stale_while_revalidate_s,
            stale_if_error_s=self.stale_if_error_s,
            flags=self.flags,
            meta=self.meta,
        )


@record(frozen=True, slots=True)
class StreamOnly:
    """Forward the response and do not store it.

    `delete` lists keys to drop, `delete_groups` cache groups as (origin, name). With
    `is_uncacheable` the key is to be remembered, so that later requests do not wait for each other.
    """

    reason: str
    delete: tuple[bytes, ...] = ()
    is_uncacheable: bool = False
    delete_groups: tuple[tuple[bytes, bytes], ...] = ()


class Write(Enum):
    """How much of a stored response a validation changes."""

    NOTHING = "nothing"
    TIMES = "times"
    FIELDS = "fields"


@record(frozen=True, slots=True)
class Freshen:
    """The stored response still holds: answer from `stored`, which has the new fields and times.

    `write` says what to change in the slab: nothing, the times (refresh), or the object (its body
    copied under the new fields). `delete` lists keys to drop after the answer. Where the response
    turned out to vary by more fields than it was stored for, `stored` has another key than the
    object found, which goes, and `marker` is to be stored.
    """

    stored: StoredResponse
    write: Write
    reason: str
    may_share: bool
    delete: tuple[bytes, ...] = ()
    marker: MarkerPlan | None = None


@record(frozen=True, slots=True)
class Refetch:
    """The response is of no use to anybody: ask again with `plan`. `delete` lists keys to drop."""

    plan: Fetch
    delete: tuple[bytes, ...] = ()


@record(frozen=True, slots=True)
class SlicePlan:
    """Keep the response in slices: store `manifest`, whose body is empty, at its key; the body that
    comes is made of slices `first` to `last`. Where that cannot be, `otherwise`.
    """

    manifest: StorePlan
    first: int
    last: int
    otherwise: Refetch | StreamOnly


ResponsePlan = StorePlan | StreamOnly | Freshen | Refetch | Serve | SlicePlan

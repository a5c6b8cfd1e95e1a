"""Bytes of one version of a file, from whichever server still has that version.

Owns: which origin is asked, how often, and what its answer means. Never: what is stored, or what
becomes of a version that is gone (storage.py).

Servers of one site may call the same file by other tags or dates, or be a deploy apart. Bytes of
one are never mixed with bytes of another: who gave the first is asked for the rest, and an answer
in another version is taken for a change only when nobody else has the old one.
"""

from __future__ import annotations

import asyncio
import random
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.cache import OriginResponse
from neuro.cache.slices.slice_layout import SliceCheck, check_slice, slice_fields
from neuro.errors import NeuroCacheError, UpstreamError

if TYPE_CHECKING:
    from neuro.cache import CacheRequest, StoredResponse
    from neuro.clock import Clock
    from neuro.http.content.ranges import Span
    from neuro.native import RequestEvent
    from neuro.proxy.forwarded_message_builder import Forwarder
    from neuro.proxy.lookup_result import LookupResult
    from neuro.proxy.site_origins import SiteOrigins
    from neuro.proxy.slices.response_splitter import SliceStream
    from neuro.rules.response_transform import BodySource
    from neuro.rules.site_rules import SiteRules
    from neuro.upstream.origin_set import OriginSet

ATTEMPTS_MAX: Final = 10
"""How often a version is asked for on behalf of a client who has its beginning: behind one address
may be several servers, and nobody chooses which of them answers."""

RETRY_PAUSE_S_MAX: Final = 0.02
"""Between such questions, by chance: two clients who want two versions may ask in turns, and each
get what the other one wants."""

EARLY_ATTEMPTS_MAX: Final = 2
"""And as long as the client can begin anew with another version; each origin once in any case."""

GIVERS_MAX: Final = 16_384
"""Manifests of which it is known who gave them; of others any origin is asked first."""


class SliceChanged(NeuroCacheError):
    """No origin has the representation that the manifest speaks of, or none answers ranges."""

    code = "slice_changed"
    verdict: SliceCheck = SliceCheck.CHANGED
    is_certain: bool = True  # False: it was asked for a few times only


@dataclass(slots=True)
class SliceJob:
    """Who wants slices, and of what; `found` is the pinned manifest. `leave` at the end."""

    facts: RequestEvent
    request: CacheRequest
    found: LookupResult
    run: SliceStream | None = None  # the answer of an origin that waits for this client
    is_begun: bool = False  # whether the client has begun with this version

    @property
    def manifest(self) -> StoredResponse:
        """The manifest."""
        return self.found.stored

    @property
    def is_in_company(self) -> bool:
        """Whether others want what comes out of the same answer."""
        return self.run is not None and self.run.follower_count > 1

    def follow(self, run: SliceStream) -> None:
        """From now on this one waits, and no other; unless the one before it has more."""
        known = self.run
        if run is known or (known is not None and known.is_open and known.last > run.last):
            return
        run.follow(1)
        self.leave()
        self.run = run

    def leave(self) -> None:
        """None waits any more. Idempotent."""
        run, self.run = self.run, None
        if run is not None:
            run.follow(-1)


class SliceSource:
    """The origins of one site, as givers of slices."""

    def __init__(
        self, origins: SiteOrigins, forwarder: Forwarder, rules: SiteRules, clock: Clock
    ) -> None:
        self._origins = origins
        self._forwarder = forwarder
        self._rules = rules
        self._clock = clock
        self._givers: OrderedDict[int, str] = OrderedDict()  # by the number of the manifest

    def record_origin(self, manifest: StoredResponse, origin: str) -> None:
        """This origin has that version."""
        self._givers[manifest.meta.slice_nonce] = origin
        if len(self._givers) > GIVERS_MAX:
            self._givers.popitem(last=False)

    def find_others(self, manifest: StoredResponse, origins: OriginSet) -> frozenset[str]:
        """The origins that did not give this version and are asked no sooner than who did; none
        where nobody knows or need know."""
        giver = self._givers.get(manifest.meta.slice_nonce)
        return frozenset() if giver is None else origins.find_rivals(giver)

    async def fetch_range(self, job: SliceJob, wanted: Span) -> tuple[BodySource, bool]:
        """Exactly these bytes in exactly that version; and whether one address has two versions.

        Raises:
            SliceChanged: nobody has them.
            UpstreamError: there was no answer to judge.
        """
        wrong: frozenset[str] = frozenset()
        disputing = set[str]()  # of them those that have another version
        origins = self._origins.choose(job.facts)
        avoided = self.find_others(job.manifest, origins)
        is_certain = job.is_begun
        attempts_left = ATTEMPTS_MAX if is_certain else max(EARLY_ATTEMPTS_MAX, len(origins.urls))
        while True:
            response, result = await self._fetch_once(job, wanted, avoided)
            if result is SliceCheck.IS_SLICE:
                self.record_origin(job.manifest, response.origin)
                return response, response.origin in disputing
            response.close()
            if result is not SliceCheck.FAILED:
                disputing.add(response.origin)
            avoided = wrong = wrong | {response.origin}
            attempts_left -= 1
            has_failed = result is SliceCheck.FAILED and wrong == origins.urls
            if has_failed or not attempts_left:
                break
            if is_certain:
                await asyncio.sleep(random.uniform(0, RETRY_PAUSE_S_MAX))
        if result is SliceCheck.FAILED:
            status, url = response.head.status, response.origin
            raise UpstreamError(f"origin {url} returned status {status}", origin=url)
        text = f"origin did not return the expected slice of the object ({result.value})"
        raise SliceChanged(text, verdict=result, is_certain=is_certain)

    async def _fetch_once(
        self, job: SliceJob, wanted: Span, avoided: frozenset[str]
    ) -> tuple[BodySource, SliceCheck]:
        fields = slice_fields(job.request.fields, job.manifest, wanted, self._clock.wall_s())
        request = self._forwarder.request(job.facts, b"GET", fields)
        request.avoids = avoided
        if request.claim is not None:
            request.claim.is_continuation = True
        response: BodySource = await self._origins.choose(job.facts).fetch(request)
        now_s = self._clock.wall_s()
        try:
            shaped = self._rules.shape(
                job.facts,
                job.request,
                response,
                self._forwarder.response_fields(job.facts, response, now_s),
                now_s,
                method=b"GET",
            )
        except BaseException:
            response.close()
            raise
        reply = OriginResponse(shaped.response.head.status, shaped.evaluated, shaped.length)
        return shaped.response, check_slice(job.manifest, wanted, reply, now_s)

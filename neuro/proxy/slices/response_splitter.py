"""Slices that follow each other, out of one answer of an origin.

Owns: one body cut into slices, read on only while somebody wants the next one. So a download costs
the origin one request, whichever of its servers answers has all of it in one version, its line is
never idle, and a client who leaves has pulled what it wanted and a little more. Never: asking,
storing (storage.py).
"""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from neuro.errors import NeuroCacheError, UpstreamError
from neuro.http.content.digest import OF_WHOLE_CONTENT
from neuro.proxy.cache_fill import FillRun

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.cache import StorePlan
    from neuro.http.content.ranges import Span
    from neuro.rules.response_transform import BodySource
    from neuro.upstream.response import ResponseHead

LINGER_S: Final = 1.5
"""How long a body waits for somebody who wants more of it where nobody follows it."""

FOLLOWED_S: Final = 60.0
"""How long it waits for those who do. Most servers give up a client that takes nothing for so long,
and somebody may have paused a film."""

SKIP_BYTES_MAX: Final = 4 << 20
"""What somebody else has stored meanwhile is read and dropped up to here: more than that takes
longer than to ask anew."""


class NoFill(Enum):
    """Why there is no fill for a slice although nothing has failed."""

    NO_SPACE = auto()
    ENDED = auto()  # the answer broke off between two slices: another one may have it


Flight = FillRun | NeuroCacheError | NoFill
"""A fill whose bytes are those of the slice, or why there is none."""


class CutBody:
    """A body that is read in parts; `span` is what it holds of the representation."""

    def __init__(self, source: BodySource, span: Span) -> None:
        self.source = source
        self.length = span.length
        self.position = span.offset
        self.end = span.end
        self.is_clean = True  # False once more came than was told
        self._rest = b""

    async def read(self, count_max: int) -> bytes:
        """Up to `count_max` bytes, b"" at the end."""
        data, self._rest = self._rest or await self.source.read(), b""
        if len(data) > count_max:
            data, self._rest = data[:count_max], data[count_max:]
        self.position += len(data)
        if self.position == self.end:  # read to its end, its connection is free again
            self.is_clean = not self._rest and not await self.source.read() and self.source.is_clean
        return data

    async def move_to(self, position: int) -> bool:
        """Drops what comes before; False: it has passed that place, or ends there.

        With a result the next bytes are here.
        """
        while self.position < position and await self.read(position - self.position):
            pass
        if self.position == position < self.end and not self._rest:
            self._rest = await self.source.read()
        return self.position == position and bool(self._rest)


class BodyPart:
    """The next `length` bytes of a body, which reads like one of its own."""

    def __init__(self, whole: CutBody, length: int) -> None:
        self._whole = whole
        self.left_bytes = length
        self.origin = whole.source.origin
        self.head: ResponseHead = whole.source.head
        if length < whole.length:  # a digest speaks of the content of the whole answer
            self.head = replace(self.head, fields=self.head.fields.without(*OF_WHOLE_CONTENT))

    @property
    def is_clean(self) -> bool:
        """Whether no more came than was told."""
        return self._whole.is_clean

    async def read(self) -> bytes:
        """The next bytes, b"" at the end of the part."""
        if self.left_bytes == 0:
            return b""
        data = await self._whole.read(self.left_bytes)
        self.left_bytes -= len(data)
        return data

    def take_whole(self) -> bytes | None:
        """Never: a slice is followed as it comes."""
        return None

    def close(self) -> None:
        """Gives up everything behind a part that was not read to its end. Idempotent."""
        if self.left_bytes:
            self._whole.source.close()


@dataclass(frozen=True, slots=True)
class Want:
    """Somebody wants a slice out of a run."""

    run: SliceStream
    number: int
    plan: StorePlan
    flight: asyncio.Future[Flight]


class SliceStream:
    """The slices from `number` to `last`, of which those that were asked for are fetched.

    `number` is the next one that may be wanted. A run waits for those who follow it.
    """

    def __init__(self, number: int, last: int, whole: CutBody | None = None) -> None:
        self.number = number
        self.last = last
        self.has_response = whole is not None  # by an origin, and in the right version
        self.is_over = False
        self.follower_count = 0
        self._whole = whole
        self._wanted: deque[Want] = deque()
        self._idle = asyncio.Event()  # nothing is wanted of it now, or it is over
        self._changed = asyncio.Event()

    @property
    def is_open(self) -> bool:
        """Whether more may be wanted of it."""
        return not self.is_over and self.number <= self.last

    def want(self, number: int, plan: StorePlan) -> Want:
        """A slice behind those that were wanted so far; what lies between is dropped."""
        want = Want(self, number, plan, asyncio.get_running_loop().create_future())
        self._wanted.append(want)
        self.number = number + 1
        self._idle.clear()
        self._changed.set()
        return want

    def follow(self, count: int) -> None:
        """So many more will want the next slice, or leave."""
        self.follower_count += count
        self._changed.set()

    async def take_body(self, position: int) -> CutBody | None:
        """The body from this place on, for one who passes it on and closes it; None: it is not to
        be had any more."""
        await self._idle.wait()
        whole, self._whole = self._whole, None
        self.is_over = True
        self._changed.set()
        is_there = False
        try:
            is_there = whole is not None and await whole.move_to(position)
        except UpstreamError:
            pass  # it broke off while it waited
        finally:
            if whole is not None and not is_there:
                whole.source.close()
        return whole if is_there else None

    async def fill(
        self,
        request_range: Callable[[], Awaitable[CutBody]] | None,
        start: Callable[[StorePlan, BodyPart], Awaitable[FillRun | None]],
    ) -> None:
        """Fetches what is wanted, until nobody wants more for a while; `end` follows in any case.

        Args:
            request_range: gives the body that begins with the first slice; None: it is here
            already.
            start: a fill for one slice, not run yet; None: there is no room.
        """
        is_begun = False
        try:
            if request_range is not None:
                self._whole = await request_range()
                self.has_response = True
            whole = self._whole
            if whole is None:
                return
            while whole.position < whole.end and await self._is_wanted():
                plan = self._wanted[0].plan
                if not await whole.move_to(plan.meta.part_offset):
                    return
                part = BodyPart(whole, plan.body_length or 0)
                run = await start(plan, part)
                if run is None:  # the body stays where it is, for whoever passes it on
                    self.number = self._wanted[0].number
                    self._notify_all(NoFill.NO_SPACE)
                    continue
                self._wanted.popleft().flight.set_result(run)
                is_begun = True
                await run.run()
                if part.left_bytes:
                    return
        except NeuroCacheError as error:
            if not is_begun:
                self._notify_all(error)
        finally:
            self.end()

    def end(self) -> None:
        """Gives everything back. Idempotent."""
        self.is_over = True
        whole, self._whole = self._whole, None
        if whole is not None:
            whole.source.close()
        self._notify_all(NoFill.ENDED)
        self._idle.set()

    def _notify_all(self, outcome: Flight) -> None:
        """There is no fill for what is wanted now."""
        while self._wanted:
            self._wanted.popleft().flight.set_result(outcome)

    async def _is_wanted(self) -> bool:
        while not self._wanted and self._whole is not None:
            self._idle.set()
            self._changed.clear()
            try:
                async with asyncio.timeout(FOLLOWED_S if self.follower_count else LINGER_S):
                    await self._changed.wait()
            except TimeoutError:
                return False
        return self._whole is not None

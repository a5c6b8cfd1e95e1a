"""The next video segment is prefetched even for the first viewer."""

from __future__ import annotations

import pytest

from neuro.engine.settings import PredictionSettings
from tests.support.edge import StartEdge
from tests.support.prefetch import AGENT
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.waiting import wait_for

WEEK = b"Cache-Control: max-age=604800"


@pytest.mark.slow
@pytest.mark.parametrize("is_listed", [True, False])
async def test_the_next_segment_is_there(
    origin: ScriptedOrigin, start_edge: StartEdge, is_listed: bool
) -> None:
    names = [b"%c.ts" % letter for letter in b"qwertz"]
    names = names if is_listed else [b"seg-%03d.ts" % number for number in range(7, 13)]
    playlist = b"#EXTM3U\n" + b"".join(b"#EXTINF:6,\n%b\n" % name for name in names)
    origin.gives(b"/v/list.m3u8", playlist + b"#EXT-X-ENDLIST\n", WEEK)
    origin.gives(b"/v/seg-013.ts", b"", status=b"404 Not Found")
    for name in names:
        origin.gives(b"/v/" + name, name * 20, WEEK, b"Content-Type: video/mp2t")
    begin, rest = ([b"list.m3u8"], names) if is_listed else (names[:2], names[2:])
    async with start_edge(origin.url, prediction=PredictionSettings()) as edge:
        for name in begin:
            await edge.get(b"/v/" + name, AGENT)
        for name in rest:
            key = b"http://site.test/v/" + name
            (await wait_for(lambda key=key: edge.slab.acquire(key, touch=False))).release()  # type: ignore[misc]
            assert b"detail=prefetched" in (await edge.get(b"/v/" + name, AGENT)).cache_status
        # A fetch is counted when it ends.
        await wait_for(lambda: not edge.count("background_tasks"))
        assert edge.prediction.describe()["sequences"]["fetched"] == len(rest)

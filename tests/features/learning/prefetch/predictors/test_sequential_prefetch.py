"""Predicting the next URL from a sequence number, a page link or a media manifest."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.edge.parsing.manifests import QUALITIES_MAX, read_manifest
from neuro.edge.parsing.references import SEGMENTS_MAX
from neuro.features.learning.candidates.sequences import HORIZON_S, SequencePredictor, is_numbered
from tests.support.parsing import parse_page

SITE = "http://a1.test:80"
DASH = b"""<?xml version="1.0"?><!-- made by hand -->
<MPD xmlns="urn:mpeg:dash:schema:mpd:2011"><Period><BaseURL>media/</BaseURL>
<AdaptationSet><SegmentTemplate initialization="$RepresentationID$.mp4" media="$Time$.m4s">
<SegmentTimeline><S t="100" d="50" r="%b"/><S d="7"/></SegmentTimeline></SegmentTemplate>
<Representation id="hd"/></AdaptationSet>
<AdaptationSet><Representation><SegmentTemplate startNumber="9" media="s$Number%%03d$.m4s"/>
</Representation><Representation><SegmentList><Initialization sourceURL="i.mp4"/>
<SegmentURL media="x.m4s"/></SegmentList></Representation></AdaptationSet></Period></MPD>"""


@pytest.mark.parametrize(
    ("paths", "successor"),
    [
        (["/v/3/seg-00008.ts", "/v/3/seg-00009.ts"], "/v/3/seg-00010.ts"),
        (["/list?page=8&n=20", "/list?page=9&n=20"], "/list?page=10&n=20"),
        (["/blog/page/2/", "/blog/page/3/"], "/blog/page/4/"),
        (["/img/7.jpg?w=80", "/img/8.jpg?w=80"], "/img/9.jpg?w=80"),
        (["/page/7"], ""),
        (["/page/7", "/page/9"], ""),
        (["/page/7", "/page/6"], ""),
        (["/delete/3", "/delete/4"], ""),
        (["/page/3/delete", "/page/4/delete"], ""),
        (["/delete_page/3", "/delete_page/4"], ""),
        (["/unsubscribe?id=122&page=1", "/unsubscribe?id=123&page=1"], ""),
        (["/opened.png?letter=3", "/opened.png?letter=4"], ""),
        (["/invoice/3.pdf", "/invoice/4.pdf"], ""),
        (["/v/3/seg-1.ts", "/v/4/seg-2.ts"], ""),
    ],
)
def test_sequential_client_gets_the_next_number_predicted(paths: list[str], successor: str) -> None:
    sequences = SequencePredictor()
    url, previous = SITE + paths[-1], SITE + paths[0] if paths[1:] else ""
    assert sequences.predict_next(url, previous).removeprefix(SITE) == successor
    assert is_numbered(url) or not successor
    assert not sequences.predict_next(url), "another client has come from nowhere"


def test_probabilities_follow_the_outcomes_of_similar_successors() -> None:
    sequences, chances = SequencePredictor(), list[float]()
    for number in range(30):
        now_s = number * 2 * HORIZON_S
        image, segment = f"{SITE}/{number}.png".encode(), f"{SITE}/{number}.ts".encode()
        chances = [sequences.expect(url, now_s, is_document=False) for url in (image, segment)]
        assert not sequences.expect(image, now_s, is_document=False)
        sequences.record_request(segment, now_s + 1)
    assert chances[0] < 0.15 < 0.95 < chances[1]


def test_a_playlist_names_what_follows_on_its_own_host() -> None:
    url = f"{SITE}/v/list.m3u8?x=1"
    live = b'#EXTM3U\n#EXT-X-MAP:URI="i.mp4"\n#EXTINF:6,\nb.ts\r\n#EXTINF:6,\n../a.ts\n'
    live += b"#EXTINF:6,\nhttp://other.test/c.ts\n#EXTINF:6,\n//other.test/d.ts\n"
    chain = [f"{SITE}/v/i.mp4", f"{SITE}/v/b.ts", f"{SITE}/a.ts"]
    assert read_manifest(url, live) == [chain]
    assert read_manifest(url, live + b"/\n/delete/5\n/delete/6?.ts\n") == [chain], "segments only"
    assert read_manifest(url, live + b"#EXT-X-ENDLIST\n") == [[url, *chain]]
    assert read_manifest(url, b"#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=1\nhd.m3u8\n") == [[]]


def test_dash_names_segments_by_time_number_and_list_and_not_without_end() -> None:
    chains = read_manifest(f"{SITE}/clip.mpd", DASH % b"1")
    assert [[url.removeprefix(f"{SITE}/media/") for url in chain] for chain in chains] == [
        ["hd.mp4", "100.m4s", "150.m4s", "200.m4s"],
        ["s009.m4s", "s010.m4s"],
        ["i.mp4", "x.m4s"],
    ]
    endless = read_manifest(f"{SITE}/clip.mpd", DASH % b"99999999999")
    assert 100 < sum(map(len, endless)) <= SEGMENTS_MAX
    assert not read_manifest(f"{SITE}/clip.mpd", b'<!DOCTYPE MPD [<!ENTITY a "b">]>' + DASH[21:])


def test_a_hostile_manifest_costs_little() -> None:
    url, whole = f"{SITE}/clip.mpd", (DASH % b"1").decode()
    declared = '<!DOCTYPE MPD [<!ENTITY a "b">]>' + whole[21:]
    for coding in ("utf-16", "utf-16-le", "utf-16-be"):
        assert not read_manifest(url, declared.encode(coding)), coding
    many = whole.replace('<Representation id="hd"/>', '<Representation id="hd"/>' * 500)
    assert len(read_manifest(url, many.encode())) == QUALITIES_MAX
    assert not read_manifest(url, whole.replace("<Period>", "<Period>" + "<a/>" * 9_000).encode())
    long = (DASH % b"999").replace(b"hd", b"h" * 9_000).replace(b"$Time$", b"$RepresentationID$")
    tracemalloc.start()
    try:
        read_manifest(url, long)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


@given(st.integers(0, len(DASH)), st.integers(0, 9), st.binary(max_size=9))
def test_a_corrupt_manifest_names_nothing_of_other_hosts(at: int, cut: int, put: bytes) -> None:
    whole = DASH % b"1"
    chains = read_manifest(f"{SITE}/clip.mpd", whole[:at] + put + whole[at + cut :])
    assert all(url.startswith(f"{SITE}/") for chain in chains for url in chain)


def test_a_page_names_its_next_one_but_not_in_its_text() -> None:
    url = f"{SITE}/one"
    assert parse_page(url, b"", '</two>; rel="next"').chains == [["", f"{SITE}/two"]]
    html = b'<img src="a.png"><link rel="next" href="b">'
    assert parse_page(url, html).chains == [["", f"{SITE}/b"]]
    assert not parse_page(url, b"<a rel=next href=b><!-- <link rel=next href=c> -->").chains

"""Videos behind nginx, encoded and played by ffmpeg."""

from __future__ import annotations

import os

import pytest

from tests.applications.harness import DEBIAN, Site, is_hit
from tests.support.node_process import wait_until

pytestmark = pytest.mark.slow

VIDEO = "video/sintel"


def ffmpeg(site: Site, args: str) -> str:
    return site.run(DEBIAN / "usr/bin/ffmpeg", "-v", "error", "-xerror", "-y", *args.split())


def encode(site: Site, seed: int) -> None:
    """Encode 12 s of incompressible noise as one file and as three kinds of HLS."""
    (site.www / VIDEO).mkdir(parents=True, exist_ok=True)
    source = f"-f lavfi -i testsrc=d=12:s=320x240,noise=alls=99:allf=t:all_seed={seed}"
    ffmpeg(
        site, f"{source} -c:v libx264 -preset ultrafast -g 25 -pix_fmt yuv420p www/{VIDEO}/a.mp4"
    )
    for name, args in (
        ("ts", ""),
        ("fmp4", "-hls_segment_type fmp4"),
        ("ranges", "-hls_flags single_file"),
    ):
        copy = f"-i www/{VIDEO}/a.mp4 -c copy -hls_time 2 -hls_playlist_type vod"
        ffmpeg(site, f"{copy} {args} www/{VIDEO}/{name}.m3u8")
    for file in (site.www / VIDEO).iterdir():
        os.utime(file, (1_600_000_000 + seed,) * 2)


def play(site: Site, name: str, before: str = "") -> None:
    """Play the video and check that every frame matches the file."""
    got, wanted = (
        ffmpeg(site, f"{before} -i {place}/{VIDEO}/{name} -c copy -f framemd5 -")
        for place in (site.url, "www")
    )
    assert got == wanted
    assert got.count("\n0,") >= 25


def test_video_is_fetched_once_and_only_as_far_as_it_is_played(site: Site) -> None:
    names = ("a.mp4", "ts.m3u8", "fmp4.m3u8", "ranges.m3u8")
    encode(site, 1)
    site.start_nginx()
    video = (site.www / VIDEO / "a.mp4").read_bytes()
    part = site.fetch(f"/{VIDEO}/a.mp4", range="bytes=-1000")
    assert (part.status_code, part.content) == (206, video[-1000:])
    assert sum(size for _, size, _ in site.sent()) < len(video) / 2
    play(site, "a.mp4", "-ss 10")
    for name in names:
        play(site, name)
    site.sent()
    for name in names:
        play(site, name)
    for response in site.visit(f"/{VIDEO}/a.mp4", range="bytes=1000000-2999999"):
        assert response.content == video[1_000_000:3_000_000]
    for viewer in ("who=alice", "who=bob"):
        segment = site.fetch(f"/{VIDEO}/ts1.ts", cookie=viewer)
        assert segment.content == (site.www / VIDEO / "ts1.ts").read_bytes()
    assert not [row for row in site.sent() if not row[2].endswith(".m3u8")]

    # nginx has no media type for this segment, so the origin decides what a session gets.
    segment = site.fetch(f"/{VIDEO}/fmp41.m4s", cookie="who=alice")
    assert segment.content == (site.www / VIDEO / "fmp41.m4s").read_bytes()
    assert not is_hit(segment)

    encode(site, 2)
    site.purge_by_hand()
    for name in names:
        play(site, name)


def test_a_live_playlist_moves_on_and_a_segment_that_was_late_is_found(site: Site) -> None:
    os.utime(site.write("www/live.m3u8", "#EXTM3U\n"), (1_600_000_000,) * 2)
    site.start_nginx()
    assert {response.text for response in site.visit("/live.m3u8")} == {"#EXTM3U\n"}
    assert site.fetch("/live0.ts").status_code == 404
    ffmpeg(site, "-f lavfi -i testsrc=d=1 -hls_flags omit_endlist www/live.m3u8")
    assert site.fetch("/live0.ts").content == (site.www / "live0.ts").read_bytes()
    wait_until(lambda: all("live0.ts" in one.text for one in site.visit("/live.m3u8")), "the list")

"""Image optimization as clients and the origin see it."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from PIL import ExifTags, Image

from neuro.cli.main import main
from neuro.features.images.converter import JOBS_PER_WORKER
from tests.features.images.samples import (
    AVIF,
    CACHEABLE,
    PHOTO,
    PICTURE,
    WEBP,
    ImageSite,
    decode,
    image_site,
    make_png,
    save,
)
from tests.support.node_process import request, wait_until
from tests.support.recording_origin import RecordedRequest, build_response

pytestmark = pytest.mark.integration

CONVERSIONS, ENGINE_HITS = "image_conversions_total", "native_hits_total"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ImageSite]:
    with image_site(tmp_path_factory.mktemp("images")) as made:
        yield made


def wait_for_hit(site: ImageSite, path: str, accept: str = AVIF, **more: str) -> int:
    """Wait until a response is stored, and return its TTL in seconds."""
    wait_until(lambda: "; hit" in site.get(path, accept, **more)[0]["cache-status"], "a hit")
    return int(site.get(path, accept, **more)[0]["cache-status"].partition("ttl=")[2])


@pytest.mark.slow
def test_hundred_spellings_of_accept_cause_three_conversions(site: ImageSite) -> None:
    forms = {
        "image/webp, IMAGE/AVIF ; Q=0.{n}": "AVIF",
        "application/x-{n},image/avif": "AVIF",
        "image/avif;q=0.0,image/webp;v={n}": "WEBP",
        "image/*,*/*;q=0.{n}": "JPEG",
        "image/avif{n},image/webp; q=0": "JPEG",
    }
    spellings = {form.format(n=n): name for form, name in forms.items() for n in range(1, 21)}
    path, before = "/uploads/accept.jpg?width=100", site.metric(CONVERSIONS)
    with ThreadPoolExecutor(100) as pool:
        responses = list(pool.map(lambda accept: site.get(path, accept), spellings))
    for name, (headers, body) in zip(spellings.values(), responses, strict=True):
        assert decode(body) == (name, 100, 67)
        assert headers["content-type"] == f"image/{name.lower()}"
        assert (headers["vary"], headers["etag"]) == ("Accept", 'W/"1+nc"')
    hits = site.metric(ENGINE_HITS)
    assert [site.get(path, accept)[1] for accept in spellings] == [body for _, body in responses]
    assert site.metric(ENGINE_HITS) - hits == 100
    assert site.metric(CONVERSIONS) - before == 3
    sent = [(r.target, r.get(b"accept")) for r in site.origin.requests if b"accept" in r.target]
    assert sent == [(b"/uploads/accept.jpg", b"*/*")] * 3
    assert "libvips" not in Path(f"/proc/{site.node.process.worker_pid}/maps").read_text()
    assert "libvips" in Path(f"/proc/{site.worker_pid}/maps").read_text()


def test_width_is_rounded_up_to_a_configured_one(site: ImageSite) -> None:
    widths = {"17": 100, "0100": 100, "100&width=16": 100, "101": 200, "99999": 200}
    for text, width in (widths | dict.fromkeys(("", "0", "-1", "x", "9" * 50), 300)).items():
        assert decode(site.get(f"/uploads/w.JPG?width={text}&v=2")[1])[:2] == ("AVIF", width)
    assert site.origin.count(b"/uploads/w.JPG?v=2") == 3
    headers, body = site.get("/uploads/w.JPG?v=2", "*/*")
    assert (body, headers["vary"], headers["etag"]) == (PHOTO, "Accept", '"1"')


@pytest.mark.parametrize("path", ["/other/a.jpg?width=100", "/uploads/a.gif?width=100"])
def test_other_paths_are_fetched_by_the_engine(site: ImageSite, path: str) -> None:
    misses = site.metric("native_misses_total")
    headers, body = site.get(path)
    assert (body, headers.get("vary"), site.origin.count(path.encode())) == (PHOTO, None, 1)
    wait_until(lambda: site.metric("native_misses_total") == misses + 1, "a miss in the engine")


@pytest.mark.parametrize(
    "line",
    [
        b"Cache-Control: no-transform",
        b"Content-Disposition: Attachment ; filename=a.jpg",
        b"Content-Disposition: download",
    ],
)
def test_origin_can_forbid_conversion(site: ImageSite, line: bytes) -> None:
    site.put(path := f"/uploads/{line.hex()}.jpg", PHOTO, CACHEABLE, line)
    before = site.metric(CONVERSIONS)
    assert site.get(f"{path}?width=100")[1] == PHOTO
    assert site.metric(CONVERSIONS) == before


def test_navigation_keeps_the_format(site: ImageSite) -> None:
    site.put("/uploads/link.jpg", PHOTO, CACHEABLE, b"Content-Disposition: inline; filename=a.jpg")
    assert decode(site.get("/uploads/link.jpg")[1])[0] == "AVIF"
    assert site.get("/uploads/link.jpg", f"text/html,{AVIF}")[1] == PHOTO


@pytest.mark.parametrize(
    ("control", "name"),
    [
        *((control, "DNT") for control in ("private", "no-store", "no-cache")),
        *(("max-age=60", name) for name in ("Authorization", "X-Bypass", "X-Unknown")),
        ("max-age=0", "Cookie"),
    ],
)
def test_unstored_image_is_converted_only_for_a_width(
    site: ImageSite, control: str, name: str
) -> None:
    path, sent = f"/uploads/{control}-{name}.jpg", {name: "session=1"}
    site.put(path, PHOTO, f"Cache-Control: {control}".encode())
    assert site.get(path, **sent)[1] == PHOTO
    headers, body = site.get(f"{path}?width=100", **sent)
    assert (headers["cache-control"], decode(body)) == (control, ("AVIF", 100, 67))
    site.put(path, b"of another user", f"Cache-Control: {control}".encode())
    assert site.get(f"{path}?width=100", **sent)[1] == b"of another user"


@pytest.mark.slow
def test_cold_gallery_is_served_at_once_then_converted(site: ImageSite) -> None:
    site.get("/uploads/start.jpg")
    site.put("/uploads/gallery-0.jpg", PHOTO, b"Cache-Control: private, max-age=600")
    paths = [f"/uploads/gallery-{number}.jpg?width=16" for number in range(24)]
    os.kill(worker := site.worker_pid, signal.SIGSTOP)
    try:
        for path in paths * 2:
            headers, body = site.get(path, Host="impatient")
            assert (headers["neurocache-image"], body) == ("pending", PHOTO)
            assert "etag" not in headers
            assert headers["cache-control"] == ("no-store" if path == paths[0] else "no-cache")
        assert site.metric("image_queue_bytes") == 24 * len(PHOTO)
    finally:
        os.kill(worker, signal.SIGCONT)
    wait_until(lambda: site.metric("image_queue_bytes") == 0, "all conversions")
    wait_until(
        lambda: {decode(site.get(path, Host="impatient")[1])[1] for path in paths} == {16},
        "the originals to expire",
    )


def test_exif_changes_the_displayed_size_only_as_in_browsers(site: ImageSite) -> None:
    rotated, dense, tag = Image.Exif(), Image.Exif(), ExifTags.Base
    rotated[tag.Orientation] = 6
    dense.update({tag.XResolution: 144, tag.YResolution: 144, tag.ResolutionUnit: 2})
    dense.get_ifd(ExifTags.IFD.Exif).update({tag.ExifImageWidth: 150, tag.ExifImageHeight: 100})
    site.put("/uploads/rotated.jpg", save(PICTURE, "WEBP", exif=rotated.tobytes()))
    original = save(PICTURE, "JPEG", exif=dense.tobytes(), quality=98)
    site.put("/uploads/dense.jpg", original)
    assert decode(site.get("/uploads/rotated.jpg?width=100")[1]) == ("AVIF", 100, 67)
    assert site.get("/uploads/dense.jpg")[1] == original
    assert decode(site.get("/uploads/dense.jpg?width=100")[1]) == ("AVIF", 100, 67)


def test_original_is_served_if_it_is_smaller(site: ImageSite) -> None:
    site.put("/uploads/dot.png", make_png(8, 8))
    headers, body = site.get("/uploads/dot.png")
    assert (headers["neurocache-image"], body) == ("not-smaller", make_png(8, 8))


def test_range_and_head_misses_describe_the_converted_image(site: ImageSite) -> None:
    part = site.get("/uploads/range.jpg", Range="bytes=4-11")[1]
    assert (part, site.origin.requests[-1].get(b"range")) == (b"ftypavif", None)
    headers = request(site.node.edge, "HEAD", "/uploads/head.jpg", headers={"Accept": AVIF})[1]
    assert int(headers["content-length"]) == len(site.get("/uploads/range.jpg")[1])


def test_chunked_image_is_converted_only_if_it_is_complete(site: ImageSite) -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Type: image/jpeg\r\nTransfer-Encoding: chunked\r\n"
    start = head + b"%b\r\n\r\n%x\r\n%b\r\n" % (CACHEABLE, len(PHOTO), PHOTO)
    site.origin.responses[b"/uploads/chunked.jpg"] = start + b"invalid\r\n"
    assert site.node.get("/uploads/chunked.jpg?width=100")[0] == 502
    site.origin.responses[b"/uploads/chunked.jpg"] = start + b"0\r\n\r\n"
    assert decode(site.get("/uploads/chunked.jpg?width=100")[1]) == ("AVIF", 100, 67)
    assert site.metric("image_queue_bytes") == 0


@pytest.mark.parametrize("control", ["no-cache", "max-age=0,stale-while-revalidate=600"])
def test_revalidation_needs_no_conversion(site: ImageSite, control: str) -> None:
    def respond(received: RecordedRequest) -> None:
        lines = (b"Content-Type: image/jpeg", b'ETag: "1"', b"Vary: X-Other")
        if received.get(b"if-none-match"):
            received.send(build_response(b"", *lines, CACHEABLE, status=b"304 Not Modified"))
        else:
            received.send(build_response(PHOTO, *lines, f"Cache-Control: {control}".encode()))

    path, before = f"/uploads/304-{control[:2]}.jpg", site.metric(CONVERSIONS)
    site.origin.responses[path.encode()] = respond
    path += "?width=100"
    wait_until(lambda: "ttl=3" in site.get(path)[0]["cache-status"], "revalidation")
    headers, body = site.get(path)
    assert (headers["content-type"], headers["etag"]) == ("image/avif", 'W/"1+nc"')
    assert (headers["vary"], decode(body)) == ("X-Other, Accept", ("AVIF", 100, 67))
    assert site.metric(CONVERSIONS) - before == 1


@pytest.mark.parametrize("cause", ["purge", "delete"])
@pytest.mark.slow
def test_all_variants_are_removed_with_the_original(site: ImageSite, cause: str) -> None:
    path = f"/uploads/{cause}.jpg"
    variants = [(path + query, accept) for query in ("", "?width=16") for accept in (WEBP, "*/*")]
    for variant in variants:
        wait_for_hit(site, *variant)
    site.put(path, b"new")
    if cause == "purge":
        url = f"http://{site.node.edge}{path}"
        assert main(["ctl", "purge", url, "--timeout=60s", "--admin", str(site.node.admin)]) == 0
    else:
        assert request(site.node.edge, "DELETE", path)[0] == 200
    assert [site.get(*variant)[1] for variant in variants] == [b"new"] * 4


def test_explain_shows_the_variant(site: ImageSite, capsys: pytest.CaptureFixture[str]) -> None:
    wait_for_hit(site, "/uploads/explain.jpg?width=90")
    url, admin = f"http://{site.node.edge}/uploads/explain.jpg?width=90", str(site.node.admin)
    options = ["-H", f"Accept: {AVIF}", "--admin", admin, "--timeout=60s"]
    assert main(["ctl", "explain", url, "-v", *options]) == 0
    output = " ".join(capsys.readouterr().out.split())
    assert "[site.images]" in output
    assert "selects avif at a width of 100 pixels; stored result: converted" in output


@pytest.mark.slow
def test_killing_the_worker_fails_no_request(site: ImageSite) -> None:
    wait_for_hit(site, "/uploads/hit.jpg")
    os.kill(worker := site.worker_pid, signal.SIGSTOP)
    paths = [f"/uploads/kill-{number}.jpg?width=16" for number in range(5)]
    with ThreadPoolExecutor(15) as pool:
        responses = pool.map(site.get, paths * 3)
        wait_until(lambda: site.metric("image_queue_bytes") == 5 * len(PHOTO), "5 queued images")
        # A hit does not depend on the worker.
        assert decode(site.get("/uploads/hit.jpg")[1])[0] == "AVIF"
        os.kill(worker, signal.SIGKILL)
        results = sorted((each["neurocache-image"], decode(data)[0]) for each, data in responses)
    assert results == [("converted", "AVIF")] * 12 + [("failed", "JPEG")] * 3


@pytest.mark.slow
def test_requests_stay_collapsed_during_a_slow_conversion(site: ImageSite) -> None:
    wait_for_hit(site, "/uploads/first.jpg")
    os.kill(worker := site.worker_pid, signal.SIGSTOP)
    with ThreadPoolExecutor(5) as pool:
        responses = pool.map(site.get, ["/uploads/slow.jpg?width=16"] * 5)
        time.sleep(4)  # Longer than `cold_wait_ms` in zig/src/shared/cache_lock.zig.
        os.kill(worker, signal.SIGCONT)
        assert {headers["neurocache-image"] for headers, _ in responses} == {"converted"}
    assert [each.target for each in site.origin.requests].count(b"/uploads/slow.jpg") == 1


@pytest.mark.slow
def test_worker_that_hangs_is_replaced(site: ImageSite) -> None:
    site.get("/uploads/before.jpg")
    os.kill(worker := site.worker_pid, signal.SIGSTOP)
    headers, body = site.get("/uploads/hang.jpg", Host="strict")
    assert (headers["neurocache-image"], body) == ("failed", PHOTO)
    assert wait_for_hit(site, "/uploads/hang.jpg", Host="strict") <= 300
    assert decode(site.get("/uploads/after.jpg")[1])[0] == "AVIF"
    assert site.worker_pid != worker


@pytest.mark.slow
def test_hits_stay_in_the_engine_during_200_conversions(site: ImageSite) -> None:
    wait_for_hit(site, "/uploads/popular.jpg")
    hits, worker = site.metric(ENGINE_HITS), site.worker_pid
    assert os.getpriority(os.PRIO_PROCESS, worker) == min(os.nice(0) + 10, 19)
    paths = [f"/uploads/many-{number}.jpg?width=16" for number in range(JOBS_PER_WORKER)]
    with ThreadPoolExecutor(8) as pool:
        for headers, _ in pool.map(lambda path: site.get(path, WEBP), paths):
            assert headers["neurocache-image"] == "converted"
            site.get("/uploads/popular.jpg")
    assert site.metric(ENGINE_HITS) - hits == 200
    assert site.worker_pid != worker


def test_reload_applies_to_images_that_are_already_cached(site: ImageSite) -> None:
    wait_for_hit(site, "/later/a.jpg")
    config = site.node.log_file.with_name("config.toml")
    text = config.read_text()
    config.write_text(text.replace('"/uploads/*"', '"/*"'))
    site.node.signal(signal.SIGHUP)
    wait_until(lambda: decode(site.get("/later/a.jpg")[1])[0] == "AVIF", "conversion")
    config.write_text(text)
    site.node.signal(signal.SIGHUP)
    wait_until(lambda: site.get("/later/a.jpg")[1] == PHOTO, "the original")


def test_query_does_not_cause_another_conversion_of_the_same_bytes(site: ImageSite) -> None:
    converted = site.get("/uploads/same.jpg?x=1")[1]
    os.kill(worker := site.worker_pid, signal.SIGSTOP)
    try:
        assert site.get("/uploads/same.jpg?x=2")[1] == converted
    finally:
        os.kill(worker, signal.SIGCONT)


def test_stream_of_another_type_is_not_buffered_for_a_width(site: ImageSite) -> None:
    site.origin.responses[b"/uploads/camera.jpg"] = (
        b"HTTP/1.1 200 OK\r\nContent-Type: video/x-motion-jpeg\r\nCache-Control: no-store\r\n"
        b"Transfer-Encoding: chunked\r\n\r\n5\r\nframe\r\n"
    )
    with closing(HTTPConnection(str(site.node.edge), timeout=30)) as connection:
        connection.request("GET", "/uploads/camera.jpg?width=100")
        assert connection.getresponse().read(5) == b"frame"

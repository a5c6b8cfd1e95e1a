"""Compares what Chromium displays and saves, for an original and for its conversion."""

from __future__ import annotations

import io
import struct
import subprocess
import sys
import zlib
from collections.abc import Iterator

import pytest
from PIL import Image, ImageChops

from tests.features.images.samples import PHOTO, ImageSite, image_site, save
from tests.support.recording_origin import build_response
from tests.support.waiting import DEADLINE_S
from tests.web.browser import open_browser

pytestmark = [pytest.mark.slow, pytest.mark.integration, pytest.mark.needs("chromium")]

COLORS = bytes((128, 128, 128, 200, 60, 40, 50, 160, 90, 60, 70, 190))
STRIPES = Image.frombytes("RGB", (4, 1), COLORS).resize((400, 40), Image.Resampling.NEAREST)
JPEG = save(STRIPES, "JPEG", quality=98)
SRGB_PRIMARIES = (31_270, 32_900, 64_000, 33_000, 30_000, 60_000, 15_000, 6_000)
WIDE_PRIMARIES = (31_270, 32_900, 70_800, 29_200, 17_000, 79_700, 13_100, 4_600)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ImageSite]:
    with image_site(tmp_path_factory.mktemp("images")) as made:
        yield made


def chunk(name: bytes, body: bytes) -> bytes:
    return struct.pack(">I", len(body)) + name + body + struct.pack(">I", zlib.crc32(name + body))


def numbers(name: bytes, *values: int) -> bytes:
    return chunk(name, struct.pack(f">{len(values)}I", *values))


def png(*chunks: bytes, mode: str = "RGB") -> bytes:
    image = STRIPES.convert(mode, palette=Image.Palette.ADAPTIVE)
    data = save(image, "PNG", compress_level=0)
    return data[:33] + b"".join(chunks) + data[33:]


def load_profile(name: str) -> bytes:
    """Return an ICC profile of libvips, without loading the library into this process."""
    code = f"import pyvips, sys; sys.stdout.buffer.write(pyvips.Image.profile_load({name!r}))"
    return subprocess.check_output([sys.executable, "-c", code], timeout=DEADLINE_S)


def make_images() -> dict[str, bytes]:
    p3, scan = load_profile("p3"), JPEG.index(b"\xff\xda")
    linear, usual = numbers(b"gAMA", 100_000), numbers(b"gAMA", 45_455)
    profile = chunk(b"iCCP", b"p3\0\0" + zlib.compress(p3))
    inks = Image.merge("CMYK", (*STRIPES.split(), Image.new("L", STRIPES.size, 60)))
    return {
        "gamma-1.0": png(linear),
        "gamma-1.8": png(numbers(b"gAMA", 55_556)),
        "gamma-gray": png(linear, mode="L"),
        "gamma-palette": png(linear, mode="P"),
        "gamma-with-srgb": png(chunk(b"sRGB", b"\0"), linear),
        "gamma-with-profile": png(profile, linear),
        "primaries-srgb": png(usual, numbers(b"cHRM", *SRGB_PRIMARIES)),
        "primaries-wide": png(usual, numbers(b"cHRM", *WIDE_PRIMARIES)),
        "cicp-p3": png(chunk(b"cICP", bytes((12, 13, 0, 1)))),
        "cicp-with-profile": png(chunk(b"cICP", bytes((1, 13, 0, 1))), profile),
        "png-text-checksum": png(chunk(b"tEXt", b"a\0b")[:-4] + bytes(4)),
        "png-invalid-profile": png(chunk(b"iCCP", b"x\0\0" + zlib.compress(bytes(200)))),
        "png-trailing-bytes": png() + b"more",
        "png-without-end": png()[:-12],
        "jpeg-profile": save(STRIPES, "JPEG", quality=98, icc_profile=p3),
        "jpeg-invalid-profile": save(STRIPES, "JPEG", quality=98, icc_profile=bytes(200)),
        "jpeg-gray": save(STRIPES.convert("L"), "JPEG", quality=98) + bytes(1000),
        "jpeg-scan-header": JPEG[: scan + 12] + b"\0" + JPEG[scan + 13 :],
        "jpeg-extraneous-bytes": JPEG[:scan] + b"abc" + JPEG[scan:],
        "jpeg-jfif-version": JPEG[:11] + b"\x03" + JPEG[12:],
        "cmyk": save(inks, "JPEG", quality=98),
        "cmyk-profile": save(inks, "JPEG", quality=98, icc_profile=load_profile("cmyk")),
        "webp-profile": save(STRIPES, "WEBP", quality=98, icc_profile=p3) + bytes(1000),
    }


async def test_converted_images_look_like_their_originals(site: ImageSite) -> None:
    images, html = make_images(), "<body style='margin:0;line-height:0'>"
    for name, data in images.items():
        for directory in ("plain", "uploads"):
            site.put(f"/{directory}/{name}.jpg", data)
        html += f"<img src=/plain/{name}.jpg width=200 height=20>"
        html += f"<img src='/uploads/{name}.jpg?width=200' width=200 height=20><br>"
    site.origin.responses[b"/"] = build_response(html.encode(), b"Content-Type: text/html")
    async with open_browser() as browser:
        page = await browser.new_page()
        await page.goto(f"http://{site.node.edge}/")
        screen = Image.open(io.BytesIO(await page.screenshot())).convert("RGB")
    difference, wrong = ImageChops.difference(screen, ImageChops.offset(screen, -200, 0)), {}
    for row, name in enumerate(images):
        strip = difference.crop((0, 20 * row, 200, 20 * row + 20))
        error = max(strip.resize((4, 1), Image.Resampling.NEAREST).tobytes())
        result = site.get(f"/uploads/{name}.jpg?width=200")[0]["neurocache-image"]
        # The two color management libraries interpret a print profile slightly differently.
        if result != "converted" or error > (12 if name == "cmyk-profile" else 5):
            wrong[name] = (result, error)
    assert wrong == {}


def test_truncated_images_are_not_converted(site: ImageSite) -> None:
    progressive = save(Image.open(io.BytesIO(PHOTO)), "JPEG", progressive=True, quality=98)
    for number, data in enumerate((PHOTO, progressive, png(), save(STRIPES, "WEBP"))):
        for percent in (50, 97):
            site.put(path := f"/uploads/{number}-{percent}.jpg", data[: len(data) * percent // 100])
            assert site.get(f"{path}?width=16")[0]["neurocache-image"] == "rejected", path


async def test_links_lead_to_the_original(site: ImageSite) -> None:
    html = b"<img src=/uploads/a.jpg><a href=/uploads/a.jpg download>save</a>"
    site.origin.responses[b"/links"] = build_response(html, b"Content-Type: text/html")
    async with open_browser() as browser:
        page = await browser.new_page()
        await page.goto(f"http://{site.node.edge}/links")
        async with page.expect_download() as download:
            await page.click("a")
        assert (await (await download.value).path()).read_bytes() == PHOTO
        response = await page.goto(f"http://{site.node.edge}/uploads/a.jpg")
        assert response is not None
        assert response.headers["content-type"] == "image/jpeg"

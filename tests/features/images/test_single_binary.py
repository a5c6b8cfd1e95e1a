"""Hostile images and real clients, against a node that was started from the single binary."""

from __future__ import annotations

import io
import subprocess
from collections.abc import Callable, Iterator
from importlib.metadata import version

import pytest
from PIL import ExifTags, Image

from tests.features.images.samples import (
    PHOTO,
    PICTURE,
    ImageSite,
    decode,
    image_site,
    make_png,
    save,
)
from tests.support.program import find_single_binary
from tests.support.recording_origin import build_response
from tests.web.browser import open_browser

pytestmark = [pytest.mark.slow, pytest.mark.integration]

LARGE = (7000, 7000)


def make_rotated() -> bytes:
    exif = Image.Exif()
    exif[ExifTags.Base.Orientation], exif[ExifTags.Base.Make] = 6, "SECRET-CAMERA"
    return save(PICTURE, "JPEG", exif=exif)


def make_animated(name: str) -> bytes:
    return save(PICTURE, name, save_all=True, append_images=[PICTURE.rotate(90)])


def make_translucent() -> bytes:
    image = PICTURE.copy()
    image.putalpha(128)
    return save(image, "PNG")


def make_many_scans() -> bytes:
    data = save(Image.new("L", LARGE), "JPEG", progressive=True)
    return data[:-2] + data[data.rindex(b"\xff\xc4") : -2] * 5000 + data[-2:]


# Each image, and its height at a width of 100 pixels; None if it must be served unchanged.
IMAGES: dict[str, tuple[Callable[[], bytes], int | None]] = {
    "photo": (lambda: PHOTO, 67),
    "rotated": (make_rotated, 150),
    "cmyk": (lambda: save(PICTURE.convert("CMYK"), "JPEG"), 67),
    "alpha": (make_translucent, 67),
    "truncated": (lambda: PHOTO[: len(PHOTO) // 2], None),
    "animated-webp": (lambda: make_animated("WEBP"), None),
    "animated-png": (lambda: make_animated("PNG"), None),
    "gif": (lambda: save(PICTURE, "GIF"), None),
    "tiff": (lambda: save(PICTURE, "TIFF"), None),
    "avif": (lambda: save(PICTURE, "AVIF", speed=10), None),
    "svg": (lambda: b'<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"/>', None),
    "png-1600-megapixels": (lambda: make_png(40_000, 40_000), None),
    "png-large": (lambda: make_png(*LARGE), 100),
    "png-wide": (lambda: make_png(8_000_000, 6), None),
    "png-tall": (lambda: make_png(8, 6_000_000), None),
    "png-16-bit-interlaced": (lambda: make_png(*LARGE, 16, 6, 1, 56_002), 100),
    "jpeg-progressive": (
        lambda: save(Image.new("RGB", LARGE), "JPEG", progressive=True, subsampling=0),
        100,
    ),
    "jpeg-5000-scans": (make_many_scans, None),
    "webp-lossless": (lambda: save(Image.new("RGB", LARGE), "WEBP", lossless=True, method=0), None),
}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ImageSite]:
    directory = tmp_path_factory.mktemp("images")
    launcher = ("env", f"NEUROCACHE_CACHE_DIR={directory / 'unpacked'}")
    with image_site(directory, launcher=launcher, program=[str(find_single_binary())]) as made:
        yield made


@pytest.mark.parametrize("name", IMAGES)
def test_hostile_image_is_converted_or_served_unchanged(site: ImageSite, name: str) -> None:
    make, height = IMAGES[name]
    site.put(f"/uploads/{name}.jpg", original := make())
    headers, body = site.get(f"/uploads/{name}.jpg?width=100")
    # The lossless image is decoded, but its 49 million pixels take fewer bytes than any AVIF.
    reason = "not-smaller" if name == "webp-lossless" else "rejected"
    assert headers["neurocache-image"] == ("converted" if height else reason)
    if height is None:
        assert body == original
    else:
        assert decode(body) == ("AVIF", 100, height)
        assert b"SECRET" not in body
    if name == "alpha":
        assert Image.open(io.BytesIO(body)).mode == "RGBA"
    assert site.metric("image_worker_starts") <= 1


@pytest.mark.needs("chromium")
async def test_chromium_shows_avif(site: ImageSite) -> None:
    site.origin.responses[b"/"] = build_response(
        b'<img src="/uploads/a.jpg?width=200">', b"Content-Type: text/html"
    )
    async with open_browser() as browser:
        page = await browser.new_page()
        async with page.expect_response(lambda response: "a.jpg" in response.url) as image:
            await page.goto(f"http://{site.node.edge}/")
        assert (await image.value).headers["content-type"] == "image/avif"
        script = "document.images[0].decode().then(() => document.images[0].naturalWidth)"
        assert await page.evaluate(script) == 200


@pytest.mark.needs("curl")
def test_curl_gets_the_original_format(site: ImageSite) -> None:
    url = f"http://{site.node.edge}/uploads/a.jpg"
    assert subprocess.check_output(["curl", "-sf", url]) == PHOTO
    assert decode(subprocess.check_output(["curl", "-sf", f"{url}?width=200"]))[:2] == ("JPEG", 200)


def test_libvips_ships_as_a_replaceable_file_with_its_license(site: ImageSite) -> None:
    (notices,) = site.node.log_file.parent.glob("unpacked/*/THIRD_PARTY_NOTICES.txt")
    assert list(notices.parent.glob("_internal/pyvips_binary.libs/libvips*"))
    for text in (
        f"libvips {version('pyvips-binary')}: LGPL-3.0",
        "Text of /usr/share/common-licenses/LGPL-3",
        "Open Media",
    ):
        assert text in notices.read_text()

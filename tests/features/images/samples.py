"""Test images, and a node that optimizes them. Pillow is the independent encoder and decoder."""

from __future__ import annotations

import contextlib
import functools
import io
import random
import struct
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from PIL import Image

from tests.support.node_process import ServedNode, request, served
from tests.support.recording_origin import RecordingOrigin, build_response

AVIF = "image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8"
WEBP = "image/webp,*/*"
CACHEABLE = b"Cache-Control: max-age=3600"
SITE = """
[[site]]
hosts = ["{host}"]
origins = ["{origin}"]
[site.images]
path = ["/uploads/*"]
widths = [200, 16, 100]
wait = "{wait}"
timeout = "{timeout}"
[[site.bypass]]
headers = ["X-Bypass"]
"""


def save(image: Image.Image, name: str, **options: Any) -> bytes:
    image.save(out := io.BytesIO(), name, **options)
    return out.getvalue()


def decode(data: bytes) -> tuple[str | None, int, int]:
    """Decode all pixels, and return format, width and height."""
    with Image.open(io.BytesIO(data)) as image:
        image.load()
        return image.format, *image.size


PICTURE = Image.frombytes("RGB", (30, 20), random.Random(1).randbytes(1800)).resize((300, 200))
PHOTO = save(PICTURE, "JPEG", quality=98)


def make_png(
    width: int, height: int, depth: int = 1, color: int = 0, interlace: int = 0, row_bytes: int = 0
) -> bytes:
    """Return a black PNG. One compressed block is repeated, which is fast for any size."""

    def chunk(body: bytes) -> bytes:
        return struct.pack(">I", len(body) - 4) + body + struct.pack(">I", zlib.crc32(body))

    @functools.cache
    def deflate(count: int, mode: int) -> bytes:
        packer = zlib.compressobj(wbits=-15)
        return packer.compress(bytes(count)) + packer.flush(mode)

    length = height * (row_bytes or width // 8 + 1)
    blocks, rest = divmod(length, 1 << 20)
    stream = deflate(1 << 20, zlib.Z_FULL_FLUSH) * blocks + deflate(rest, zlib.Z_FINISH)
    pixels = b"x\x9c" + stream + struct.pack(">HH", length % 65521, 1)
    head = struct.pack(">IIBBBBB", width, height, depth, color, 0, 0, interlace)
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR" + head) + chunk(b"IDAT" + pixels) + chunk(b"IEND")


@dataclass
class ImageSite:
    """A node and its origin, which responds with `PHOTO` by default."""

    node: ServedNode
    origin: RecordingOrigin

    def put(self, path: str, body: bytes, *lines: bytes) -> None:
        response = build_response(body, b"Content-Type: image/jpeg", *(lines or [CACHEABLE]))
        self.origin.responses[path.encode()] = response

    def get(self, path: str, accept: str = AVIF, **more: str) -> tuple[dict[str, str], bytes]:
        sent = {"Accept": accept, **more}
        status, headers, body = request(self.node.edge, "GET", path, headers=sent)
        assert status == (206 if "Range" in more else 200), body
        return headers, body

    def metric(self, name: str) -> float:
        """Return the sum of all series whose name and labels start with `name`."""
        lines = self.node.get("/metrics", admin=True)[2].decode().splitlines()
        found = [float(line.split()[-1]) for line in lines if line.startswith(f"neurocache_{name}")]
        assert found, name
        return sum(found)

    @property
    def worker_pid(self) -> int:
        for file in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                if (
                    int(file.read_text().rpartition(")")[2].split()[1])
                    == self.node.process.worker_pid
                ):
                    return int(file.parent.name)
        raise AssertionError("the node has no worker")


@contextlib.contextmanager
def image_site(directory: Path, **options: Any) -> Iterator[ImageSite]:
    """Run a node on which only the hosts `impatient` and `strict` have short time limits."""
    with RecordingOrigin() as origin:
        photo = build_response(PHOTO, b"Content-Type: image/jpeg", CACHEABLE, b'ETag: "1"')
        origin.default = lambda received: received.send(photo)
        config = directory / "config.toml"
        config.write_text(
            SITE.format(host="*", origin=origin.url, wait="50s", timeout="50s")
            + SITE.format(host="impatient", origin=origin.url, wait="0s", timeout="50s")
            + SITE.format(host="strict", origin=origin.url, wait="50s", timeout="100ms")
        )
        arguments = ("--config", str(config), "--no-cluster")
        with served(directory, *arguments, memory="128MiB", **options) as node:
            yield ImageSite(node, origin)
            assert [line for line in node.log() if line["level"] == "error"] == []

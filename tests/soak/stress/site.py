"""The objects of the stress test's site, and the configuration of its node."""

from __future__ import annotations

import functools
import io
import random
import time
import zlib
from typing import NamedTuple

from PIL import Image

HOST = "site.test"
DIRECTORIES = ("a", "a", "a", "route", "ttl", "rewrite", "stale", "limit", "bucket", "tls")
LANGUAGES = ("de", "en")
_SIZES = (0, 1, 300, 5_000, 16_384, 16_385, 32_769, 65_536, 70_000, 262_145, 400_000, 1_300_000)
_PRIVATE = ("private", "no-store")
_SHARED = (
    *("max-age=1", "max-age=60", "max-age=60", "public, max-age=600", "no-cache"),
    *("max-age=1, stale-while-revalidate=5", "max-age=1, stale-if-error=60"),
)


class Resource:
    """How the origin serves one URL. Everything derives from its name."""

    def __init__(self, name: str) -> None:
        choose = random.Random(name).choice
        self.name = name
        self.is_hostile = name.startswith("hostile")
        self.is_image = name.endswith(".png")
        self.size = choose(_SIZES)
        self.cache_control = choose(_SHARED + _PRIVATE)
        self.is_private = self.cache_control in _PRIVATE
        self.etag_format = choose(('"%s"', '"%s"', '"%s"', 'W/"%s"', ""))
        self.changes_per_s = choose((0, 0, 0.3, 2)) if self.etag_format else 0
        self.media_type = "image/png" if self.is_image else choose(("text/html", "video/mp4"))
        self.framing = choose(("length",) * 4 + ("chunked", "chunked", "close"))
        self.has_ranges = choose(range(6)) > 0
        self.has_digest = choose(range(6)) == 0
        self.vary = choose(("", "", "", "Accept-Language", "Accept-Encoding"))

    def select(self, client: str = "", language: str = "") -> Version:
        """Return the version that a request gets now."""
        has_language = self.vary == "Accept-Language" and language in LANGUAGES
        number = str(int(time.time() * self.changes_per_s))
        return Version(self.name, number, client * self.is_private, language * has_language)


class Version(NamedTuple):
    """Identifies a response body. The origin sends it as Content-Disposition."""

    name: str
    number: str
    client: str
    language: str

    def __str__(self) -> str:
        return "~".join(self)

    def to_header(self) -> str:
        """Return a Content-Disposition value. Without `inline`, images would not be converted."""
        return f"inline; name={self}"

    @classmethod
    def from_header(cls, value: str) -> Version:
        return cls(*value.partition("=")[2].split("~"))

    def make_body(self) -> bytes:
        resource, digest = Resource(self.name), zlib.crc32(str(self).encode())
        if resource.is_image and digest % 7:  # The others are not valid images.
            return _make_image((24, 80, 300)[digest % 3])
        return make_text(str(self), resource.size)


def make_text(label: str, size: int) -> bytes:
    """Return up to 2 MiB of text that depends on `label`."""
    start = zlib.crc32(label.encode()) % (2 << 20)
    return _make_corpus()[start : start + size]


@functools.cache
def _make_corpus() -> bytes:
    return random.Random(0).randbytes(2 << 20).hex().encode()


@functools.cache
def _make_image(side: int) -> bytes:
    file = io.BytesIO()
    Image.frombytes("L", (side, side), random.Random(side).randbytes(side**2)).save(file, "PNG")
    return file.getvalue()


def make_node_settings(rng: random.Random) -> str:
    """Return the part of the configuration that a reload cannot change."""
    choose = rng.choice
    return f"""
[node]
cache_size = "{choose(("32MiB", "64MiB"))}"
shutdown_timeout = "3s"
[edge]
threads = {choose((2, 3, 4))}
buffer_bytes_max = "{choose(("16MiB", "64MiB", "256MiB"))}"
tunnels_max = {choose((2, 100))}
header_bytes_max = "{choose(("32KiB", "256KiB"))}"
body_timeout = "{choose(("500ms", "5s"))}"
send_timeout = "{choose(("500ms", "5s"))}"
tunnel_idle_timeout = "2s"
[https]
certificates = "auto"
names = ["{HOST}"]
[origin]
connections_max = {choose((48, 1000, 1000))}
[cache]
request_directives = {choose(("true", "false"))}
[log]
access = true
access_format = "{choose(("json", "combined"))}"
[admin]
purge_from = ["127.0.0.0/8"]
"""


def make_site_settings(rng: random.Random, origins: list[str]) -> str:
    """Return a site for four origin URLs. The third is a bucket, and the last has TLS."""
    choose = rng.choice
    first, second, bucket, secure = origins
    wait = choose(("0s", "8s", "8s"))
    return f"""
[[site]]
hosts = ["{HOST}"]
origins = {choose(([first], [first, second]))}
x_cache = true
predictive_delivery = {choose(("true", "false"))}
timeouts = {{ first_byte = "2s", between_bytes = "2s" }}
request_buffering = [{{ mode = "{choose(("auto", "always", "off"))}" }}]
retry.statuses = {choose(("[]", "[503]"))}
cache.slice_bytes = "{choose(("64KiB", "256KiB"))}"
cache.object_bytes_max = "{choose(("300KiB", "2MiB"))}"
cache.set_cookie = "{choose(("no-store", "strip"))}"
cache.variants_max = {choose((2, 32))}
cache.check_content_type = false
key = {{ scheme = false, cookies = {choose(([], ["lang"], ["k*"]))} }}
compression.encodings = ["zstd", "br", "gzip"]
images = {{ path = ["/*"], widths = [16, 64], formats = ["webp"], timeout = "8s", wait = "{wait}" }}
cors.origins = ["https://other.test"]
rewrite = [{{ path = "/rewrite/*", to = "/rewritten/$1" }}]
ttl = [{{ path = ["/ttl/*"], ttl = "1s", mode = "cap", stale_while_revalidate = "3s" }}]
stale = [{{ path = ["/stale/*"], outdated_max = "1/10" }}]
body_limit = [{{ path = ["/limit/*"], bytes_max = "{choose(("1KiB", "100KiB"))}" }}]
response_headers = [{{ set.X-Added = "{"v" * choose((1, 2000))}" }}]
[[site.error_page]]
status = [404, 413, 429, 502, 503]
file = "{choose(("small.html", "large.html"))}"
replace_origin = {choose(("true", "false"))}
[[site.route]]
path = ["/route/*"]
origins = ["{second}"]
base_path = "/base"
[[site.route]]
path = ["/tls/*"]
origins = ["{secure}"]
tls_ca_file = "origin.pem"
[[site.route]]
path = ["/bucket/*"]
origins = ["{bucket}"]
bucket = {{ name = "bucket", region = "test", credentials_file = "credentials" }}
"""

"""A node in front of a bucket, and the checks that apply to the stand-in and to real servers."""

from __future__ import annotations

import contextlib
import http.client
import random
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urljoin

import pytest

from tests.applications.buckets.stand_in import KEY_ID, SECRET
from tests.support.node_process import ServedNode, request, served, wait_until

KEYS = (
    *("a b.txt", "c++.txt", "100%.txt", "%41.txt", "ü/日本.txt", "a=b&c;d,e.txt"),
    *("x(1)!*'~@:$.txt", "q?.txt", "h#.txt"),
)
ESCAPES = (
    *("/?list-type=2", "/?acl", "/bare/", "/bare/?prefix=", "/bare", "/index.html?acl"),
    *("/index.html?tagging", "/../secret.txt", "/%2e%2e/secret.txt", "/..%2fsecret.txt"),
    *("/%252e%252e/secret.txt", "/..%5csecret.txt", "/../../other/secret.txt", "//docs"),
    *("/%2fdocs", "/%00", "/%ff", "/.", "/docs/..;/../secret.txt"),
    *("/index.html?response-content-type=text/evil", "/..%2f..%2fother/secret.txt"),
)
FRESH = "max-age=3600"
LARGE_BYTES = 20 << 20
Put = Callable[[str, bytes, str], None]

_SITES = """
[[site]]
hosts = ["*"]
origins = ["{url}"]
[site.bucket]
name = "site"
prefix = "www/"
credentials_file = "credentials"
fallback = "index.html"
[[site.bypass]]
path = ["/bypass/*"]

[[site]]
hosts = ["wrong.test"]
origins = ["{url}"]
bucket = {{ name = "site", prefix = "www/", credentials_file = "wrong" }}

[[site]]
hosts = ["misconfigured.test"]
origins = ["{url}"]
bucket = {{ virtual_hosted = true, index = "", credentials_file = "credentials" }}

[[site]]
hosts = ["route.test"]
[[site.route]]
path = ["/media/*"]
origins = ["{url}"]
bucket = {{ name = "site", prefix = "www/", credentials_file = "credentials" }}
[[site.rewrite]]
path = "/media/*"
to = "/$1"
"""


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


@dataclass
class BucketSite:
    """A ready node. `put` takes `BUCKET/KEY`, a body and a `Cache-Control` value."""

    node: ServedNode
    directory: Path
    url: str
    put: Put

    def get(
        self, target: str, method: str = "GET", body: bytes | None = None, **headers: str
    ) -> Response:
        """Send a request, and check that the response reveals nothing about the bucket."""
        lines = {name.replace("_", "-"): value for name, value in headers.items()}
        response = Response(*request(self.node.edge, method, target, body, lines))
        text = f"{response.headers} {response.body[:4096]!r}".lower()
        # A local client's Cache-Status names the headers of its own request that prevent caching.
        for name in lines:
            text = text.replace(f"header:{name.lower()}", "")
        assert not re.findall(rf"private|<\?xml|x-amz|evil|{KEY_ID.lower()}", text)
        return response

    def read_metric(self, pattern: str) -> float:
        """Return the sum of the samples whose name and labels start with `pattern`."""
        text = self.node.get("/metrics", admin=True)[2].decode()
        return sum(map(float, re.findall(rf"(?m)^neurocache_{pattern}\S* (\S+)", text)))


def write_credentials(file: Path, key_id: str = KEY_ID, secret: str = SECRET) -> None:
    """Write a credentials file."""
    file.write_text(f"[default]\naws_access_key_id = {key_id}\naws_secret_access_key = {secret}\n")


def write_config(directory: Path, url: str, keys: str = 'name = "site"') -> Path:
    """Write a configuration with one bucket, whose credentials are in the file `credentials`."""
    file = directory / "neurocache.toml"
    site = f'[[site]]\nhosts = ["*"]\norigins = ["{url}"]\n'
    file.write_text(f'{site}[site.bucket]\ncredentials_file = "credentials"\n{keys}\n')
    return file


@contextlib.contextmanager
def open_site(directory: Path, url: str, put: Put, program: Sequence[str]) -> Iterator[BucketSite]:
    """Fill the buckets `site` and `other`, and start a node."""
    for key in (*KEYS, "index.html", "docs/index.html", "bare/x.txt", "bypass/a.txt"):
        put(f"site/www/{key}", key.encode(), FRESH)
    for name in ("v1.2", "chart.js"):
        put(f"site/www/{name}/index.html", b"docs/index.html", FRESH)
    for bucket in ("site", "other"):
        put(f"{bucket}/secret.txt", b"PRIVATE", FRESH)
    write_credentials(directory / "credentials")
    write_credentials(directory / "wrong", secret="wrong")
    (directory / "sites.toml").write_text(_SITES.format(url=url))
    with served(directory, "--config", "sites.toml", memory="256MiB", program=program) as node:
        yield BucketSite(node, directory, url, put)
        assert not re.findall(f'{KEY_ID}|{SECRET}|"level": ?"error"', node.log_file.read_text())


class EscapeChecks:
    """Attempts to read anything but the objects below the prefix."""

    @pytest.mark.parametrize("target", ESCAPES)
    def test_escape_attempt_reveals_nothing(self, site: BucketSite, target: str) -> None:
        response = site.get(
            target, x_amz_copy_source="/site/secret.txt", authorization="Basic eDp5"
        )
        assert (response.status, response.body) in ((200, b"index.html"), (404, b""))

    def test_bucket_is_not_listed_if_the_host_does_not_select_it(self, site: BucketSite) -> None:
        paths = ("/", "/site/", "/site")
        assert [site.get(each, host="misconfigured.test").status for each in paths] == [
            404,
            404,
            502,
        ]

    @pytest.mark.parametrize("method", ["PUT", "POST", "DELETE", "PATCH", "OPTIONS"])
    def test_other_methods_are_rejected(self, site: BucketSite, method: str) -> None:
        for body in (None, b"x", b"x" * 200_000):
            status, headers, _ = site.get("/index.html", method, body)
            assert (status, headers["allow"]) == (405, "GET, HEAD")


class BucketChecks(EscapeChecks):
    """The behavior that is expected with every complete S3 server."""

    @pytest.mark.parametrize("key", KEYS)
    def test_key_with_special_characters_is_served(self, site: BucketSite, key: str) -> None:
        assert site.get("/" + quote(key)).body == key.encode()

    def test_plus_is_not_a_space(self, site: BucketSite) -> None:
        assert site.get("/c++.txt").body == b"c++.txt"

    def test_index_documents_are_served_and_cached(self, site: BucketSite) -> None:
        assert site.get("/").body == b"index.html"
        assert site.get("/docs/").body == b"docs/index.html"
        assert "; hit" in site.get("/").headers["cache-status"]

    @pytest.mark.parametrize(
        ("host", "path"),
        [
            ("a.test", "/docs"),
            ("a.test", "/v1.2"),
            ("a.test", "/chart.js"),
            ("route.test", "/media/docs"),
        ],
    )
    def test_directory_is_redirected(self, site: BucketSite, host: str, path: str) -> None:
        status, headers, _ = site.get(f"{path}?a=1", host=host)
        assert (status, urljoin(path, headers["location"])) == (301, f"{path}/?a=1")
        assert site.get(f"{path}/", host=host).body == b"docs/index.html"

    def test_fallback_replaces_only_missing_pages(self, site: BucketSite) -> None:
        assert site.get("/app/route").body == b"index.html"
        assert site.get("/bypass/route", "HEAD").headers["content-length"] == "10"
        assert site.get("/users/jane.doe").body == b"index.html"
        for path in ("/gone.js", "/sitemap.xml", "/live/42.m4s", "/index.m3u8", "/.env"):
            assert site.get(path).status == 404, path
        assert site.get("/media/app", host="route.test").status == 404
        assert site.read_metric("origin_bucket_fallbacks_total") > 0

    def test_misses_do_not_pass_through_python(self, site: BucketSite) -> None:
        site.get("/.well-known/neurocache-ready")  # Python serves this.
        before = site.read_metric("slow_path_requests_total")
        paths = ("/bare/x.txt", "/docs/", "/docs", "/app/route", "/gone.js", "/%ff")
        statuses = [site.get(f"{path}?new").status for path in paths]
        assert statuses == [200, 200, 301, 200, 404, 404]
        assert site.read_metric("slow_path_requests_total") == before > 0
        assert site.read_metric("origin_bucket_rejections_total") > 0

    def test_large_object_is_cached_in_slices(self, site: BucketSite) -> None:
        body = random.Random(1).randbytes(LARGE_BYTES)
        site.put("site/www/big.bin", body, FRESH)
        assert site.get("/big.bin", range="bytes=9000000-9000099").body == body[9000000:9000100]
        assert site.get("/big.bin").body == body
        assert "; hit" in site.get("/big.bin").headers["cache-status"]

    def test_slices_of_two_versions_are_not_mixed(self, site: BucketSite) -> None:
        old, new = b"o" * LARGE_BYTES, b"n" * LARGE_BYTES
        site.put("site/www/two.bin", old, FRESH)
        site.get("/two.bin", range="bytes=0-99")
        site.put("site/www/two.bin", new, FRESH)
        with contextlib.suppress(http.client.IncompleteRead):
            assert site.get("/two.bin").body in (old, new)
        assert site.get("/two.bin").body == new

    def test_preconditions_and_ranges_apply_without_the_cache(self, site: BucketSite) -> None:
        path = "/bypass/a.txt"
        etag = site.get(path).headers["etag"]
        assert site.get(path, range="bytes=0-1", if_range=etag).body == b"by"
        assert site.get(path, range="bytes=0-1", if_range='"old"').body == b"bypass/a.txt"
        assert site.get(path, range="bytes=99-", if_range='"old"').body == b"bypass/a.txt"
        assert site.get(path, range="bytes=99-").status == 416
        assert site.get(path, if_match='"old"').status == 412

    def test_expired_object_is_revalidated(self, site: BucketSite) -> None:
        site.put("site/www/short.txt", b"short", "max-age=0, must-revalidate")
        site.get("/short.txt")
        _, headers, body = site.get("/short.txt")
        assert ("fwd-status=304" in headers["cache-status"], body) == (True, b"short")

    def test_rotated_credentials_apply_without_a_reload(self, site: BucketSite) -> None:
        def fetch_status() -> int:
            return site.get("/rotated.txt", host="wrong.test").status

        site.put("site/www/rotated.txt", b"x", "no-store")
        file = site.directory / "wrong"
        write_credentials(file, key_id="GK" + "3" * 24)
        wait_until(lambda: fetch_status() == 502, "the unknown key is used")
        write_credentials(file)
        wait_until(lambda: fetch_status() == 200, "the valid key is used")
        file.unlink()
        wait_until(lambda: site.node.find("bucket credentials not loaded"), "the warning")
        assert fetch_status() == 200

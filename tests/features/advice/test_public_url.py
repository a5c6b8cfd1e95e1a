"""An existing site is tried at `localhost`: the adoption of its URL, and the engine's alias."""

from __future__ import annotations

import itertools
import tomllib
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from neuro.config.sites.site_loader import read_sites
from tests.features.advice.site_test_runner import (
    check_origin,
    no_interval,  # noqa: F401  (a fixture)
)
from tests.support.node_process import ServedNode, request, served, start_ctl, wait_until
from tests.support.ports import reserve_port
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.usefixtures("no_interval")

PUBLIC = "https://www.example.org"
PATHS = ("/", "/a", "/b")
BROWSER = {"User-Agent": "Mozilla/5.0", "Accept": "text/html", "Accept-Encoding": "gzip"}


def read_base(sent: RecordedRequest) -> str:
    scheme, host = sent.get(b"x-forwarded-proto") or b"", sent.get(b"host") or b""
    return (scheme + b"://" + host).decode()


def make_sitemap(base: str) -> str:
    return f"<urlset>{''.join(f'<url><loc>{base}{path}</loc></url>' for path in PATHS)}</urlset>"


def start_site(base: str, sign: str) -> RecordingOrigin:
    """Start an application that shows its configured URL in one way."""
    files = {
        "sitemap": {"/sitemap.xml": make_sitemap(base)},
        "robots": {"/robots.txt": f"Sitemap: {base}/map.xml", "/map.xml": make_sitemap(base)},
        "index": {
            "/sitemap.xml": f"<sitemapindex><sitemap><loc>{base}/map.xml</loc></sitemap>"
            "</sitemapindex>",
            "/map.xml": make_sitemap(base),
        },
        "redirect": {"/sitemap.xml": make_sitemap(base)},
    }[sign]

    def respond(sent: RecordedRequest) -> None:
        path = sent.target.decode()
        if sign == "redirect" and read_base(sent) != base:
            sent.respond(b"", f"Location: {base}{path}".encode(), status=b"301 Moved")
        elif path.startswith("/to/"):
            sent.respond(b"", b"Location: " + sent.target[4:], status=b"302 Found")
        elif path in files:
            sent.respond(files[path].encode(), b"Content-Type: text/xml")
        elif path in PATHS:
            sent.respond(f"<p>{read_base(sent)}{path}".encode(), b"Content-Type: text/html")
        else:
            sent.respond(b"", status=b"404 Not Found")

    origin = RecordingOrigin()
    origin.default = respond
    return origin


@pytest.mark.slow
@pytest.mark.parametrize("sign", ["sitemap", "robots", "index", "redirect"])
async def test_public_url_is_adopted(sign: str) -> None:
    bases = (PUBLIC, "http://www.example.org:8000")
    for base, host in itertools.product(bases, ("*", "localhost")):
        with start_site(base, sign) as origin:
            test = await check_origin(origin.url, hosts=[host])
        assert test["adoption"] and test["adoption"]["public_url"] == base
        assert test["adoption"]["hosts"] == ([host] if host == "*" else ["www.example.org", host])
        assert (test["recipe"], len(test["pages"]), test["findings"]) == ("website", 3, [])


@pytest.mark.parametrize(
    ("base", "host"),
    [
        ("http://localhost:4000", "*"),
        ("http://0.0.0.0:4000", "*"),
        ("http://blog.localhost", "*"),
        (PUBLIC, "other.example.org"),
    ],
)
async def test_local_url_is_not_adopted_and_a_named_site_adopts_none(base: str, host: str) -> None:
    with start_site(base, "sitemap") as origin:
        assert (await check_origin(origin.url, hosts=[host]))["adoption"] is None


@pytest.mark.parametrize("path", [b"/", b"/sitemap.xml"])
async def test_host_that_the_origin_does_not_serve_is_not_adopted(path: bytes) -> None:
    with start_site("http://localhost", "sitemap") as origin:
        elsewhere = b"Location: https://login.example.net" + path
        origin.responses[path] = lambda sent: sent.respond(b"", elsewhere, status=b"302 Found")
        assert (await check_origin(origin.url, hosts=["*"]))["adoption"] is None


def test_public_url_must_be_one_of_the_hosts(tmp_path: Path) -> None:
    site = {"hosts": ["localhost"], "origins": ["http://127.0.0.1:9"], "public_url": PUBLIC}
    _, errors = read_sites([site], lambda *_: "", type(tmp_path))
    assert "`www.example.org` is not in the site's `hosts`" in str(errors)


@pytest.mark.slow
@pytest.mark.parametrize(
    "flags",
    [
        "--origin {url}",
        "--origin {url} --for ghost",
        "--site localhost={url}",
        "--origin file://{directory} --set node.directories={directory}",
    ],
)
def test_config_init_writes_a_valid_public_url(tmp_path: Path, flags: str) -> None:
    (directory := tmp_path / "site").mkdir()
    (directory / "sitemap.xml").write_text(make_sitemap(PUBLIC))
    file = tmp_path / "neurocache.toml"
    with start_site(PUBLIC, "sitemap") as origin:
        args = flags.format(url=origin.url, directory=directory).split()
        assert main(["config", "init", str(file), *args, f"--data={tmp_path}/data"]) == 0
    assert tomllib.loads(file.read_text())["site"][0]["public_url"] == PUBLIC
    assert main(["config", "validate", str(file)]) == 0


def view(node: ServedNode, host: str, path: str) -> tuple[dict[str, str], str]:
    _, headers, body = request(node.edge, "GET", path, headers=BROWSER | {"Host": host})
    return dict(headers), body.decode()


@pytest.mark.slow
def test_localhost_shows_the_cached_pages_of_the_public_url(tmp_path: Path) -> None:
    with start_site(PUBLIC, "redirect") as origin, served(tmp_path) as node:
        local = f"localhost:{node.edge.port}"
        options = (f"--admin={node.admin}", "--timeout=60s", "--yes")
        assert main(["ctl", "site", "add", "localhost,[::1]", origin.url, *options]) == 0
        other = f"http://127.0.0.1:{reserve_port()}"
        assert main(["ctl", "site", "add", "127.0.0.1", other, *options]) == 0

        def count_cached() -> int:
            sites = node.get_private_json("/api/v1/page-views")["sites"]
            return sum(site["checks"]["cached"] for site in sites if site["checks"])

        wait_until(lambda: count_cached() == len(PATHS), "the pages are cached")
        for host, path in itertools.product((local, "[::1]"), PATHS):
            headers, body = view(node, host, path)
            assert ("; hit" in headers["cache-status"], body) == (True, f"<p>{PUBLIC}{path}")
        assert PUBLIC not in view(node, "127.0.0.1", "/a")[1]

        assert view(node, local, f"/to/{PUBLIC}/a?b")[0]["location"] == "/a?b"
        for location in (f"{PUBLIC}//evil.test/", f"{PUBLIC}.evil.test/", "https://other.test/"):
            assert view(node, local, f"/to/{location}")[0]["location"] == location

        assert "HIT" in str(start_ctl(node, "explain", f"http://{local}/a").communicate()[0])
        for args in ([f"http://{local}/a"], ["--host=localhost"], [f"--prefix=http://{local}/a"]):
            view(node, local, "/a")
            before = origin.count(b"/a")
            assert main(["ctl", "purge", *args, f"--admin={node.admin}"]) == 0
            view(node, local, "/a")
            assert origin.count(b"/a") > before

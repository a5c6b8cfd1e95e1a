"""The recipe for a directory: a built Vite application, and a comparison with nginx."""

from __future__ import annotations

import http.client
import itertools
import os
import socket
from email.utils import formatdate
from typing import TYPE_CHECKING
from urllib.parse import unquote, urljoin

import pytest

from tests.applications.harness import Site, read
from tests.support.node_process import DEADLINE_S, served, wait_until
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

    from playwright.async_api import Browser

pytestmark = pytest.mark.slow

FILES = (
    *("index.html", "a.txt", "a.css", "A.PNG", "plain", "dir/index.html", "dir/a.txt", "é ü.txt"),
    *("100%.txt", "a+b;c.txt", "q?.txt", "back\\slash", "\udcff.txt", "bare/a.txt", "a.js"),
    *("evil.test/index.html", ".env", ".git/config", ".well-known/a.txt", ".well-known/.env"),
)
LINKS = {"in.txt": "a.txt", "in": "dir", "out": "../secret", "up": "..", "env": ".env"}
LINKS |= {"git": ".git", "loop": "loop", "broken": "nothing", "zero": "/dev/zero"}
PATHS = r"""
/ /index.html /a.txt /a.txt?x=/../b /a.txt/ /A.TXT /a.css /A.PNG /plain /empty /missing /dir /dir?a=b
/dir/ /dir//a.txt //a.txt /%61.txt /%C3%A9%20%C3%BC.txt /100%25.txt /a+b;c.txt /q%3F.txt /%FF.txt
/back%5Cslash /.well-known/a.txt /in.txt /in/ /in/a.txt /broken /fifo /zero /a.txt%20 /a.txt.
/a.txt::$DATA /a.txt;x /%252e%252e/secret /%c0%ae%c0%ae/secret /..%5csecret /..;/secret //etc/passwd
/proc/self/environ /dir%0d%0aX:y /evil.test /%5Cevil.test /....//secret
/./a.txt /dir/../a.txt /dir/%2e%2e/a.txt //evil.test
"""
DIFFERENCES = {
    # The requests, and the statuses of nginx and of the node. The recipe's page has the same list.
    "hidden": ("/.env /%2eenv /.git/config /.well-known/.env /env /git/config", 200, 404),
    "link that leaves": ("/out /up/secret", 200, 404),
    "no index or loop": ("/bare/ /loop", 403, 404),
    "no index, no slash": ("/bare", 301, 404),
    "encoded slash": ("/dir%2fa.txt", 200, 404),
    "very long": ("/a" * 3_000, 404, 414),
    "malformed": ("/../secret /%2e%2e/secret /..%2fsecret /a.txt%00 /%zz", 400, 404),
    "unencoded": ("/é%20ü.txt", 200, 308),
    "media type": ("/a.js", 200, 200),
}
HEADERS = (
    *(f"Range: bytes={each}" for each in ("0-0", "2-", "-2", "1-999", "999-")),
    *('Range: bytes=0-1\r\nIf-Range: "other"', "Range: lines=1-2", "If-None-Match: *"),
    *('If-None-Match: "other"', 'If-Match: "other"'),
)


def observe(port: int, method: str, path: str, header: str) -> tuple[object, ...]:
    """Send a request without normalizing it, and return the status and what else must be equal."""
    lines = filter(None, (f"{method} {path} HTTP/1.1", "Host: site.test", header, "\r\n"))
    with socket.create_connection(("127.0.0.1", port), DEADLINE_S) as connection:
        connection.sendall("\r\n".join(lines).encode())
        with http.client.HTTPResponse(connection, method=method) as response:
            response.begin()
            status, headers, body = response.status, response.headers, response.read()
    if status == 301:
        target = urljoin(f"http://site.test{path}", headers["location"])
        assert target.startswith("http://site.test/")
        return status, unquote(target)
    names = ("content-length", "content-range", "last-modified")
    return (
        (status, body, headers.get_content_type(), *map(headers.get, names))
        if status < 300
        else (status,)
    )


@pytest.mark.needs("nginx")
def test_responses_equal_those_of_nginx_except_for_listed_differences(
    site: Site, tmp_path: Path
) -> None:
    for name in FILES:
        site.write(f"www/{name}", ascii(name))
    for name, target in LINKS.items():
        (site.www / name).symlink_to(target)
    site.write("www/empty", "")
    site.write("secret", "secret")
    os.mkfifo(site.www / "fifo")
    options = "root www; absolute_redirect off; error_log error.log;"
    site.start_nginx(f"server {{ listen 127.0.0.1:{site.port}; {options} }}")
    listed = {path: statuses for paths, *statuses in DIFFERENCES.values() for path in paths.split()}
    paths = (*PATHS.split(), "/" + "a" * 300, *listed)
    requests = [*itertools.product(("HEAD", "GET"), paths, [""])]
    modified_s = int((site.www / "a.txt").stat().st_mtime)
    dates = [f"If-Modified-Since: {formatdate(modified_s - n, usegmt=True)}" for n in (1, 0)]
    requests += [("GET", f"/a.txt?{n}", header) for n, header in enumerate((*HEADERS, *dates))]
    requests += [
        (name, "/a.txt", "Content-Length: 0") for name in ("POST", "PUT", "DELETE", "OPTIONS")
    ]
    unexpected = []
    with served(tmp_path, "--origin", f"file://{site.www}") as node:
        newest = (f"/empty?{number}" for number in itertools.count())
        wait_until(lambda: "last-modified" in node.get(next(newest))[1], "dates", poll_s=0.2)
        for each in requests * 2:  # Misses, and then hits.
            theirs, ours = observe(site.port, *each), observe(node.edge.port, *each)
            if (None if ours == theirs else [theirs[0], ours[0]]) != listed.get(each[1]):
                unexpected.append(f"{each}: {theirs}, {ours}")
    assert not unexpected, "\n".join(unexpected)


@pytest.mark.needs("chromium", "node")
async def test_vite_application_runs_from_a_deep_link_and_is_redeployed(
    site: Site, browser: Browser
) -> None:
    def build(version: str) -> None:
        site.write(
            "app/page.js", f"document.body.innerHTML = `<h1>{version} ${{location.pathname}}`"
        )
        vite = ROOT / "web/node_modules/vite/bin/vite.js"
        site.run("node", vite, "build", "app", "--outDir", site.www, "--emptyOutDir")

    site.write("app/index.html", '<!doctype html><script type="module" src="/main.js"></script>')
    site.write("app/main.js", 'import "./style.css"; import("./page.js")')
    site.write("app/style.css", "h1 { text-transform: uppercase }")
    build("first")
    page = await site.open(browser, "/orders/7")
    assert await page.inner_text("h1") == "FIRST /ORDERS/7"
    asset = next(site.www.glob("assets/page-*.js")).name
    assert "immutable" in site.fetch(f"/assets/{asset}").headers["cache-control"]
    missing = site.fetch("/assets/missing.js")
    assert (missing.status_code, "immutable" in missing.headers["cache-control"]) == (404, False)
    build("second")
    site.purge_by_hand()
    await read(page, "/orders/7")
    assert await page.inner_text("h1") == "SECOND /ORDERS/7"

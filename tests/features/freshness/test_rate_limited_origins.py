"""Warming and a sweep with the default pace, behind real Apache and nginx with rate limits."""

from __future__ import annotations

import contextlib
import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, product
from pathlib import Path
from typing import Any

import pytest

from neuro.util.units import Address
from tests.support.nginx import run_nginx
from tests.support.node_process import DEADLINE_S, ServedNode, request, served, wait_until
from tests.support.ports import reserve_port
from tests.support.programs import find_program

PATHS = ["/", *(f"/{''.join(name)}.html" for name in product("abcdefg", repeat=3))][:300]
MODULES = "/usr/lib/apache2/modules"
SITE = '[[site]]\nhosts = ["site.test"]\norigins = ["http://127.0.0.1:%d"]\nrecipe = "website"\n'
APACHE = """
ServerName site.test
Listen 127.0.0.1:{port}
PidFile {folder}/pid
DefaultRuntimeDir {folder}
ErrorLog {folder}/error.log
CustomLog {folder}/access.log "%>s %U %{{User-Agent}}i"
User nobody
Group nogroup
LoadModule mpm_event_module {modules}/mod_mpm_event.so
LoadModule authz_core_module {modules}/mod_authz_core.so
LoadModule dir_module {modules}/mod_dir.so
LoadModule mime_module {modules}/mod_mime.so
LoadModule evasive20_module {modules}/mod_evasive20.so
DOSLogDir {folder}
TypesConfig /dev/null
AddType text/html .html
DocumentRoot {folder}/www
"""
NGINX = """
daemon off; master_process off; pid {folder}/pid; error_log {folder}/error.log;
events {{ }}
http {{
  log_format short "$status $uri $http_user_agent"; access_log {folder}/access.log short;
  client_body_temp_path {folder}/body; proxy_temp_path {folder}/p;
  fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
  types {{ text/html html; }}
  limit_req_zone CLIENT zone=clients:1m rate=10r/s;
  server {{ listen 127.0.0.1:{port}; root {folder}/www; limit_req zone=clients BURST; }}
}}
"""
BROWSER = {"Host": "site.test", "User-Agent": "Mozilla/5.0", "Accept": "text/html"}
VIEW_INTERVAL_S = 1.0
SWEEP_S_MAX = 10 * len(PATHS) / 8

Server = Callable[[Path], contextlib.AbstractContextManager[int]]


@contextlib.contextmanager
def run_apache(folder: Path) -> Iterator[int]:
    port = reserve_port()
    (folder / "www").mkdir()
    (folder / "conf").write_text(APACHE.format(port=port, folder=folder, modules=MODULES))
    command = [str(find_program("apache2")), "-DFOREGROUND", "-f", str(folder / "conf")]
    process = subprocess.Popen(command, start_new_session=True)
    try:
        yield port
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


@contextlib.contextmanager
def run_limited_nginx(client: str, burst: str, folder: Path) -> Iterator[int]:
    with run_nginx(folder, NGINX.replace("CLIENT", client).replace("BURST", burst)) as nginx:
        yield nginx.port


def publish(folder: Path, menu: str) -> None:
    """Write the pages, the front page last."""
    for path in reversed(PATHS):
        page = folder / "www" / (path[1:] or "index.html")
        (folder / "page").write_text(f"<html><nav>{menu}</nav><h1>{path}</h1></html>")
        (folder / "page").replace(page)
    urls = "".join(f"<url><loc>http://site.test{path}</loc></url>" for path in PATHS)
    (folder / "page").write_text(f"<urlset>{urls}</urlset>")
    (folder / "page").replace(folder / "www/sitemap.xml")


def read_checks(node: ServedNode) -> Any:
    sites = node.get_private_json("/api/v1/page-views?site=site.test")["sites"]
    return sites[0]["checks"] if sites else None


def visit_until(node: ServedNode, is_done: Callable[[], bool]) -> None:
    """View random pages, each from another address."""
    rng, deadline_s = random.Random(1), time.monotonic() + SWEEP_S_MAX
    for client in count():
        path, address = rng.choice(PATHS), f"127.0.1.{1 + client % 250}"
        assert request(node.edge, "GET", path, headers=BROWSER, client=address)[0] == 200
        if is_done():
            return
        assert time.monotonic() < deadline_s, read_checks(node)
        time.sleep(VIEW_INTERVAL_S)


def read_check_statuses(folder: Path) -> set[int]:
    lines = (folder / "access.log").read_text().splitlines()
    return {int(line.split()[0]) for line in lines if line.endswith("(bot)")}


@pytest.mark.parametrize(
    ("server", "rejection"),
    [
        pytest.param(
            run_apache,
            403,
            marks=pytest.mark.needs("apache2"),
            id="mod_evasive",
        ),
        pytest.param(
            partial(run_limited_nginx, "$http_x_forwarded_for", ""),
            503,
            marks=pytest.mark.needs("nginx"),
            id="limit_req-by-client-without-burst",
        ),
        pytest.param(
            partial(run_limited_nginx, "$binary_remote_addr", "burst=5 nodelay"),
            503,
            marks=pytest.mark.needs("nginx"),
            id="limit_req-by-node-with-burst",
        ),
    ],
)
def test_warming_and_a_sweep_cause_no_error(tmp_path: Path, server: Server, rejection: int) -> None:
    with contextlib.ExitStack() as stack:
        # Apache's workers cannot read pytest's directory.
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)
        port = stack.enter_context(server(folder))
        wait_until((folder / "pid").exists, "the origin has started")
        publish(folder, "old")
        (config := tmp_path / "site.toml").write_text(SITE % port)
        node = stack.enter_context(served(tmp_path, f"--config={config}"))

        def has_new_pages() -> bool:
            changes = read_checks(node)["changes"]
            return bool(sum(each["pages"] for each in changes) >= len(PATHS))

        visit_until(node, lambda: (read_checks(node) or {}).get("cached") == len(PATHS))
        publish(folder, "second")
        visit_until(node, has_new_pages)
        for path in PATHS:
            assert b"second" in request(node.edge, "GET", path, headers=BROWSER)[2]
        assert read_check_statuses(folder) == {200, 404}  # The site has no robots.txt.

        def is_refused() -> bool:
            headers = {"X-Forwarded-For": "192.0.2.1"}
            return request(Address("127.0.0.1", port), "GET", "/", headers=headers)[0] == rejection

        wait_until(is_refused, "the limit is in effect", poll_s=0.001)

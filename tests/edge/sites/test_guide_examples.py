"""The redirect, rewrite, header and CORS examples of the guides work on a real node.

Configuration, commands and expected output are all read from the pages.
"""

from __future__ import annotations

import json
import re
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING

import httpx
import pytest

from tests.support.node_process import ServedNode, served
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator


GUIDES = ROOT / "docs" / "guides" / "traffic"
TEXT = "".join(
    (GUIDES / name).read_text() for name in ("redirects-and-rewrites.md", "headers-and-cors.md")
)
SECTIONS = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", TEXT, re.MULTILINE | re.DOTALL))
SITES = {
    "127.0.0.1": (
        "Redirect a path",
        "Rewrite a path",
        "Send a fixed response",
        "Add security headers",
        "Edit response headers for some paths",
        "Edit request headers",
        "Enable CORS",
    ),
    "public.example.org": ("Allow CORS from any domain",),
}
"""The sections whose configuration each site gets."""


def get_block(heading: str, language: str) -> str:
    """Return the first code block of a language in a section."""
    match = re.search(rf"```{language}\n(.*?)```", SECTIONS[heading], re.DOTALL)
    assert match is not None, f"no {language} block below {heading!r}"
    return match[1]


class EchoHandler(BaseHTTPRequestHandler):
    """An origin that returns the target and headers of each request as JSON."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = json.dumps({"target": self.path, "headers": headers}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "max-age=600")
        self.send_header("X-Powered-By", "PHP")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    directory = tmp_path_factory.mktemp("guide-examples")
    text = get_block("Redirect `www` to the bare domain", "toml")
    for host, headings in SITES.items():
        text += f'[[site]]\nhosts = ["{host}"]\norigins = ["http://127.0.0.1:9000"]\n'
        text += "".join(get_block(heading, "toml") for heading in headings)
    with ThreadingHTTPServer(("127.0.0.1", 0), EchoHandler) as origin:
        threading.Thread(target=origin.serve_forever, args=(0.02,), daemon=True).start()
        file = directory / "neurocache.toml"
        file.write_text(text.replace(":9000", f":{origin.server_port}"))
        try:
            with served(directory, "--config", str(file), "--no-cluster") as running:
                yield running
        finally:
            origin.shutdown()


def get(node: ServedNode, target: str, headers: dict[str, str] | None = None) -> httpx.Response:
    return httpx.get(f"http://{node.edge}{target}", headers=headers, timeout=60)


@pytest.mark.slow
@pytest.mark.needs("curl")
@pytest.mark.parametrize(
    "heading", ["Redirect a path", "Send a fixed response", "Add security headers", "Enable CORS"]
)
def test_verification_command_prints_the_documented_output(node: ServedNode, heading: str) -> None:
    command = get_block(heading, "sh").replace("localhost:8080", str(node.edge))
    result = subprocess.run(
        ["bash", "-c", command], capture_output=True, text=True, timeout=60, check=True
    )
    assert result.stdout == get_block(heading, "text")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "target", "status", "location"),
    [
        ("127.0.0.1", "/about-us", 301, "/about"),
        ("127.0.0.1", "/sale?from=mail", 302, "/shop?campaign=spring&from=mail"),
        ("www.example.org", "/news/1?page=2", 301, "https://example.org/news/1?page=2"),
    ],
)
def test_redirects_have_the_documented_status_and_location(
    node: ServedNode, host: str, target: str, status: int, location: str
) -> None:
    response = get(node, target, {"Host": host})
    assert (response.status_code, response.headers["location"]) == (status, location)


@pytest.mark.slow
def test_rewrites_change_the_target_at_the_origin(node: ServedNode) -> None:
    assert get(node, "/api/v1/users").json()["target"] == "/users"
    assert get(node, "/product/42?color=red").json()["target"] == "/product.php?id=42&color=red"


@pytest.mark.slow
def test_response_header_rules_apply_to_misses_and_hits(node: ServedNode) -> None:
    for cache_status in ("fwd=uri-miss", "; hit"):
        headers = get(node, "/downloads/report").headers
        assert cache_status in headers["cache-status"]
        assert headers["content-disposition"] == "attachment"
        assert headers["x-frame-options"] == "DENY"
        assert not {"server", "x-powered-by"}.intersection(headers)
    assert "content-disposition" not in get(node, "/report").headers


@pytest.mark.slow
def test_request_header_rules_apply_at_the_origin(node: ServedNode) -> None:
    received = get(node, "/static/a", {"Cookie": "a=1", "X-Debug-Sql": "1"}).json()["headers"]
    assert received["x-served-via"] == "cdn"
    assert not {"cookie", "x-debug-sql"}.intersection(received)


def test_cors_headers_go_to_allowed_origins_only(node: ServedNode) -> None:
    name, allowed, other = (
        "access-control-allow-origin",
        "https://app.example.org",
        "https://a.test",
    )
    assert get(node, "/items", {"Origin": allowed}).headers[name] == allowed
    assert name not in get(node, "/items", {"Origin": other}).headers
    assert get(node, "/items", {"Origin": other, "Host": "public.example.org"}).headers[name] == "*"

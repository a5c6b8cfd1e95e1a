"""HTTP/2 and HTTP/3 with real clients: curl, h2load and Chromium."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.engine.engine_driver import HOST, WAIT_S, EngineDriver
from tests.support.certificates import Certificate, make_certificate
from tests.support.preload import make_browser_environment

BODY = os.urandom(50_000)
PART_COUNT = 50
DATE = b"Date: Mon, 07 Nov 1994 08:49:37 GMT\r\n"
PART = b'<svg xmlns="http://www.w3.org/2000/svg" width="5" height="5"/>'
REPORT = b"""<script>onload = () => {
  const protocols = kind => performance.getEntriesByType(kind).map(entry => entry.nextHopProtocol);
  const shown = [...document.images].filter(image => image.naturalWidth > 0).length;
  document.title = JSON.stringify([...new Set([...protocols('navigation'), ...protocols('resource')]), shown]);
}</script>"""


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver(arena_bytes=64 << 20) as driver:
        yield driver


@pytest.fixture
def certificate_file(driver: EngineDriver, tmp_path: Path) -> Path:
    certificate = make_certificate(HOST)
    driver.engine.set_certificates([certificate])
    file = tmp_path / "cert.pem"
    file.write_bytes(certificate.chain_pem)
    return file


def curl(driver: EngineDriver, certificate: Path, path: str, *arguments: str) -> list[str]:
    port = driver.engine.port
    return [
        *("curl", "-sS", "--http2", "--max-time", "30", "--cacert", str(certificate)),
        *("--resolve", f"{HOST}:{port}:127.0.0.1", *arguments, f"https://{HOST}:{port}{path}"),
    ]


@pytest.mark.needs("curl")
def test_curl_sees_every_head(driver: EngineDriver, certificate_file: Path) -> None:
    with subprocess.Popen(
        curl(
            driver, certificate_file, "/cache/a", "-i", "-H", "Expect: 100-continue", "-d", "body"
        ),
        stdout=subprocess.PIPE,
    ) as process:
        request = driver.next_request()
        assert request.scheme == b"https"
        assert driver.read_body(request.request) == b"body"
        driver.respond_in_full(request.request, b"done")
        assert process.stdout is not None
        text = process.stdout.read().decode()
    heads = text.split("\r\n\r\n")
    also = f'alt-svc: h3=":{driver.engine.port}"; ma=86400'
    assert heads[-2].split("\r\n") == ["HTTP/2 200 ", "content-length: 4", "x-from: python", also]
    assert heads[-1] == "done"


@pytest.mark.slow
@pytest.mark.needs("curl")
def test_curl_sees_what_came_of_a_body_that_broke_off(
    driver: EngineDriver, certificate_file: Path
) -> None:
    arguments = curl(driver, certificate_file, "/held", "--no-buffer", "-w", "%{http_code}")
    for _ in range(4):
        with subprocess.Popen(
            arguments, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        ) as process:
            fill = driver.begin_fill(100)
            fill.send(b"half")
            assert process.stdout is not None
            # If curl runs late, it reads the response together with the reset, and shows nothing.
            assert process.stdout.read(4) == b"half"
            fill.close()
            assert process.stdout.read() == b"200"


@pytest.mark.needs("h2load")
@pytest.mark.usefixtures("certificate_file")
def test_h2load_gets_everything(driver: EngineDriver) -> None:
    port = driver.engine.port
    driver.put(key=f"https://127.0.0.1:{port}/a".encode(), body=BODY)
    arguments = ["-n", "2000", "-c", "10", "-m", "20", f"https://127.0.0.1:{port}/a"]
    done = subprocess.run(["h2load", *arguments], capture_output=True, text=True, check=True)
    assert "2000 succeeded, 0 failed, 0 errored" in done.stdout
    assert f"{2000 * len(BODY)}) data" in done.stdout


# -- A real browser loads a page with many subresources and reports the protocol.


def key_digest(certificate: Certificate) -> str:
    """Return the key digest for Chromium to trust. Over QUIC it accepts no unknown CA otherwise."""
    key = x509.load_pem_x509_certificate(certificate.chain_pem).public_key()
    data = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return base64.b64encode(hashlib.sha256(data).digest()).decode()


@pytest.mark.slow
@pytest.mark.needs("chromium")
def test_chromium_loads_a_page_over_http3(tmp_path: Path) -> None:
    certificate = make_certificate(HOST)
    with EngineDriver() as driver:
        driver.engine.set_certificates([certificate])
        port = driver.engine.port
        names = [f"/{number}.svg" for number in range(PART_COUNT)]
        images = b"".join(f'<img src="{name}">'.encode() for name in names)
        for path, body, kind in (
            ("/", images + REPORT, b"text/html"),
            *((name, PART, b"image/svg+xml") for name in names),
        ):
            headers = b"Content-Type: " + kind + b"\r\n" + DATE
            driver.put(key=f"https://{HOST}:{port}{path}".encode(), body=body, headers=headers)
        command = [
            *(
                "chromium",
                "--headless",
                "--no-sandbox",
                "--disable-gpu",
                f"--user-data-dir={tmp_path}",
            ),
            f"--host-resolver-rules=MAP {HOST} 127.0.0.1",
            f"--ignore-certificate-errors-spki-list={key_digest(certificate)}",
            f"--origin-to-force-quic-on={HOST}:{port}",
            *("--virtual-time-budget=5000", "--dump-dom", f"https://{HOST}:{port}/"),
        ]
        with subprocess.Popen(
            command,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=make_browser_environment(tmp_path),
        ) as browser:
            try:
                page, _ = browser.communicate(timeout=2 * WAIT_S)
            finally:
                browser.kill()
    title = page.partition("<title>")[2].partition("</title>")[0]
    assert json.loads(title) == ["h3", PART_COUNT]

"""Session resumption and certificate renewal with curl and Chromium, over HTTP/2 and HTTP/3."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from io import BytesIO
from pathlib import Path

import pytest
from curl_cffi import Curl, CurlError, CurlHttpVersion, CurlInfo, CurlOpt
from playwright.async_api import Page

from neuro.util.units import Address
from tests.engine.engine_driver import WAIT_S, EngineDriver
from tests.support.certificate_files import write
from tests.support.certificates import make_certificate
from tests.web.browser import NEAR, find_key_digest, open_browser

OLD, NEW = (make_certificate(subject, "localhost") for subject in ("old.test", "new.test"))


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        driver.engine.set_certificates([OLD])
        yield driver


@pytest.mark.parametrize("protocol", ["h2", "h3"])
def test_curl_resumes_and_gets_a_renewed_certificate(
    driver: EngineDriver, tmp_path: Path, protocol: str
) -> None:
    old, new = write(tmp_path / "old", OLD.chain_pem), write(tmp_path / "new", NEW.chain_pem)
    version = CurlHttpVersion.V3ONLY if protocol == "h3" else CurlHttpVersion.V2_0

    def fetch(curl: Curl) -> None:
        curl.setopt(CurlOpt.URL, f"https://localhost:{driver.engine.port}/a")
        curl.setopt(CurlOpt.HTTP_VERSION, version)
        curl.setopt(CurlOpt.IPRESOLVE, 1)  # A failed attempt over IPv6 would use up the ticket.
        curl.setopt(CurlOpt.FORBID_REUSE, 1)
        curl.setopt(CurlOpt.TIMEOUT, int(WAIT_S))
        curl.setopt(CurlOpt.WRITEDATA, body := BytesIO())
        curl.perform()
        assert (body.getvalue(), curl.getinfo(CurlInfo.NUM_CONNECTS)) == (b"origin: /a", 1)

    with closing(Curl(cacert=str(old))) as curl:
        fetch(curl)
        driver.engine.set_certificates([NEW])
        fetch(curl)  # Only resumption can succeed, because this client does not trust `NEW`.
    with closing(Curl(cacert=str(old))) as curl, pytest.raises(CurlError, match="certificate"):
        fetch(curl)
    with closing(Curl(cacert=str(new))) as curl:
        fetch(curl)


@pytest.mark.slow
@pytest.mark.needs("chromium")
@pytest.mark.parametrize("protocol", ["h2", "h3"])
async def test_chromium_resumes_and_gets_a_renewed_certificate(
    driver: EngineDriver, protocol: str
) -> None:
    port = driver.engine.port

    async def read_subject(page: Page, path: str) -> str | None:
        response = await page.goto(f"https://localhost:{port}{path}")
        assert response is not None and await response.text() == f"origin: {path}"
        used = await page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol")
        details = await response.security_details()
        assert details is not None and used == protocol
        return details["subjectName"]

    async with open_browser(
        NEAR,
        "--enable-net-benchmarking",
        f"--ignore-certificate-errors-spki-list={find_key_digest(Address('127.0.0.1', port))}",
        f"--origin-to-force-quic-on=localhost:{port}" if protocol == "h3" else "--disable-quic",
    ) as browser:
        page = await browser.new_page()
        assert await read_subject(page, "/a") == "old.test"
        await page.evaluate("chrome.benchmarking.closeConnections()")
        driver.wait_for_stat("connections_open", 0)
        driver.engine.set_certificates([NEW])
        # A resumed session keeps the certificate of its first handshake.
        assert await read_subject(page, "/b") == "old.test"
        assert await read_subject(await browser.new_page(), "/c") == "new.test"

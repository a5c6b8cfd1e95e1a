"""Tests of OCSP stapling against OpenSSL's responder."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from neuro.engine.settings import Certificate
from neuro.tls.ocsp_stapling import StapleCache, StapleRejected, check, fetch
from tests.certificate_files import Issued, issue, write

ROOT = issue("authority", is_authority=True)
Respond = Callable[[Issued, str], None]


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


def name_in_index(one: Issued, status: str) -> str:
    """A line of the list that `openssl ca` keeps."""
    ends = f"{one.certificate.not_valid_after_utc:%y%m%d%H%M%SZ}"
    revoked = f"{datetime.now(UTC):%y%m%d%H%M%SZ}" if status == "R" else ""
    serial = f"{one.certificate.serial_number:X}"
    serial = serial if len(serial) % 2 == 0 else f"0{serial}"
    return f"{status}\t{ends}\t{revoked}\t{serial}\tunknown\t/CN=a.example\n"


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def respond(tmp_path: Path, port: int) -> Iterator[Respond]:
    """Has a responder say of a certificate that it is valid (`V`) or revoked (`R`)."""
    running: list[subprocess.Popen[bytes]] = []

    def start(one: Issued, status: str) -> None:
        stop()
        index = write(tmp_path / "index.txt", name_in_index(one, status).encode())
        authority = write(tmp_path / "ca.pem", ROOT.pem, ROOT.key_pem())
        files = ["-index", index, "-CA", authority, "-rsigner", authority, "-rkey", authority]
        command = ["openssl", "ocsp", "-port", str(port), "-ndays", "2", *map(str, files)]
        responder = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        running.append(responder)
        assert responder.stdout is not None
        assert responder.stdout.readline().startswith(b"ACCEPT")  # it takes one at a time: no probe

    def stop() -> None:
        for process in running:
            process.kill()
            process.communicate()
        running.clear()

    yield start
    stop()


def serve(one: Issued) -> Certificate:
    return Certificate(("a.example",), one.pem + ROOT.pem, one.key_pem())


@pytest.mark.needs("openssl")
async def test_what_is_good_is_shown_until_it_is_revoked(port: int, respond: Respond) -> None:
    one = issue("a.example", ROOT, names=("a.example",), responder=f"http://127.0.0.1:{port}/")
    certificate, staples = serve(one), StapleCache()
    respond(one, "V")
    assert await staples.refresh([certificate])
    shown = staples.find(certificate)
    assert shown
    assert not await staples.refresh([certificate])
    now = datetime.now(UTC)
    with pytest.raises(StapleRejected, match="is only valid from"):
        check(shown, one.certificate, ROOT.certificate, now + timedelta(days=3))
    foreign = issue("authority", is_authority=True)
    with pytest.raises(StapleRejected, match="not signed by the issuing CA"):
        check(shown, one.certificate, foreign.certificate, now)
    other = issue("b.example", ROOT, names=("b.example",))
    with pytest.raises(StapleRejected, match="another certificate"):
        check(shown, other.certificate, ROOT.certificate, now)

    respond(one, "R")
    said = fetch(f"http://127.0.0.1:{port}/", one.certificate, ROOT.certificate)
    with pytest.raises(StapleRejected, match="revoked"):
        check(said, one.certificate, ROOT.certificate, now)


async def test_a_responder_that_is_away_and_none_at_all_cost_nothing(port: int) -> None:
    away = issue("a.example", ROOT, names=("a.example",), responder=f"http://127.0.0.1:{port}/")
    for one in (away, issue("a.example", ROOT, names=("a.example",))):
        staples = StapleCache()
        assert not await staples.refresh([serve(one)])
        assert staples.find(serve(one)) == b""

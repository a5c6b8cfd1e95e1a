"""Peers redirect clients to an HTTPS public URL only if the node can complete their handshake."""

from __future__ import annotations

from pathlib import Path

import pytest

from neuro.config import load_config
from neuro.features.tls.certificate_store import CertificateStore
from neuro.features.tls.public_url import find_public_url_problem
from tests.engine.engine_driver import EngineDriver
from tests.support.certificate_files import issue, write
from tests.support.node_process import served

PROXY = {"edge.trusted_proxies": "10.0.0.0/8"}


@pytest.mark.parametrize(
    ("url", "settings", "is_usable"),
    [
        ("https://node.example", {}, True),
        ("https://a.nodes.example:8443", {}, True),
        ("http://other.example", {}, True),
        ("https://other.example", {}, False),
        ("https://a.b.nodes.example", {}, False),
        ("https://expired.example", {}, False),
        ("https://node.example", {"https.certificates": "off"}, False),
        (
            "https://node.example",
            {"https.certificates": "auto", "https.names": "node.example"},
            False,
        ),
        ("https://node.example", {"https.client_certificates": "required"}, False),
        ("https://other.example", PROXY, True),
        ("https://other.example:8080", PROXY, False),
        ("https://other.example", {**PROXY, "edge.proxy_protocol": "true"}, False),
    ],
)
async def test_public_url_needs_a_valid_certificate_or_a_proxy(
    tmp_path: Path, url: str, settings: dict[str, str], is_usable: bool
) -> None:
    files: list[str] = []
    for name, days in (("node.example", 9), ("*.nodes.example", 9), ("expired.example", -9)):
        issued = issue(name, names=(name,), days=days)
        files.append(str(write(tmp_path / f"{len(files)}.pem", issued.pem, issued.key_pem())))
    flags = {"sharing.public_url": url, "https.certificates": ",".join(files), **settings}
    if "https.client_certificates" in settings:
        authority = issue("clients", is_authority=True)
        flags["https.client_ca_file"] = str(write(tmp_path / "ca.pem", authority.pem))
    config = load_config(flags, {}, directory=tmp_path).config
    with EngineDriver() as driver:
        certificates = CertificateStore(driver.engine, tmp_path)
        assert certificates.find_issued("node.example") == []
        certificates.install(await certificates.prepare(config))
        assert (find_public_url_problem(config, certificates) == "") == is_usable


@pytest.mark.slow
def test_node_warns_of_a_public_url_without_a_certificate(tmp_path: Path) -> None:
    with served(tmp_path, "--set", "sharing.public_url=https://node.example") as node:
        assert "public_url_unusable" in node.get_json("/readyz")[1]["warnings"]
        assert "node.example" in node.get_json("/api/v1/status")[1]["https"]["public_url_error"]

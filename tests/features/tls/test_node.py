"""End-to-end tests of HTTPS on a real node, on the same port as plaintext HTTP."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from neuro.util.units import Address
from tests.engine.protocols.tls_transports import (
    Rejected,
    Transport,
    open_connection,
    visit,
)
from tests.support.certificate_files import issue, write
from tests.support.https import NamedConnection, get
from tests.support.node_process import (
    ServedNode,
    request,
    running_origin,
    served,
    wait_until,
)
from tests.support.ports import reserve_port

SHORT = ec.SECP192R1()
SITE = """
[[site]]
hosts = ["*"]
origins = ["{origin}"]
[site.key]
scheme = false
"""
HTTPS = """
[https]
certificates = "certificates"
redirect = true
hsts = "5m"
"""
FAILING_PROGRAM = """
import sys
from neuro.cli.main import main
from neuro.features.tls.feature import TlsFeature
prepare = TlsFeature.prepare
async def fail(self, config):
    if config.https.redirect:
        raise OSError("injected")
    return await prepare(self, config)
TlsFeature.prepare = fail
sys.exit(main())
"""
REFUSED = 56
"""curl's exit code for a receive failure, which is how a TLS 1.3 rejection appears."""


def find_served_names(node: ServedNode, name: str) -> tuple[str, ...]:
    """Return the names in the node's certificate, or none if the transports disagree."""
    certificates = set()
    for transport in Transport:
        with open_connection(transport, node.edge.port, name=name) as connection:
            connection.get("/fresh")
        certificates.add(connection.certificate)
    if len(certificates) > 1:
        return ()
    extensions = x509.load_pem_x509_certificate(certificates.pop()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return tuple(str(name.value) for name in names)


def test_https_works_at_once_and_changes_while_the_node_runs(tmp_path: Path) -> None:
    config = tmp_path / "neurocache.toml"
    root = issue("Root", is_authority=True)
    authority = write(tmp_path / "root.pem", root.pem)
    servers = {name: issue(name, root, names=(name,)) for name in ("a.example", "b.example")}
    for name, server in servers.items():
        write(tmp_path / "certificates" / f"{name}.pem", server.pem, server.key_pem())
    with running_origin() as origin:
        config.write_text(SITE.format(origin=origin.url))
        other = Address("127.0.0.1", reserve_port())
        words = (
            "--config",
            str(config),
            "--set",
            f"edge.extra_binds={other}",
            "--set",
            "edge.alt_svc_port=443",
        )
        with served(tmp_path, *words) as node:
            own = tmp_path / "data" / "https" / "ca" / "ca.pem"
            status, fields = get(node.edge, "localhost", own)
            assert (status, "hit" in fields["cache-status"]) == (200, False)
            assert fields["alt-svc"] == 'h3=":443"; ma=86400'
            for name in ("X-Forwarded-For", "Sec-Fetch-Dest"):  # These are signs of a proxy.
                with contextlib.closing(NamedConnection(node.edge, "localhost", own)) as proxy:
                    proxy.request("GET", "/fresh", headers={name: "unknown"})
                    assert proxy.getresponse().getheader("Alt-Svc") is None
            # Both schemes share one port, and here one cached response.
            localhost = f"localhost:{node.edge.port}"
            status, fields, _ = request(node.edge, "GET", "/fresh", headers={"Host": localhost})
            assert (status, "hit" in fields["cache-status"]) == (200, True)
            assert "strict-transport-security" not in fields
            # Further addresses are served alike, but have no HTTP/3 beside them.
            status, fields = get(other, "localhost", own)
            assert (status, "alt-svc" in fields) == (200, False)
            assert request(other, "GET", "/fresh")[0] == 200

            config.write_text(HTTPS + SITE.format(origin=origin.url))
            node.signal(signal.SIGHUP)
            wait_until(lambda: find_served_names(node, "b.example") == ("b.example",), "reload")
            assert find_served_names(node, "a.example") == ("a.example",)
            assert find_served_names(node, "c.example") == ("a.example",)
            wait_until(lambda: node.find("configuration reloaded"), "reloaded")
            status, fields = get(node.edge, "b.example", authority, "/fresh?2")
            assert (status, fields["strict-transport-security"]) == (200, "max-age=300")
            status, fields, _ = request(node.edge, "GET", "/fresh?x=1", headers={"Host": localhost})
            assert (status, fields["location"]) == (308, f"https://{localhost}/fresh?x=1")

            # A key that does not fit changes nothing.
            foreign = issue("b.example")
            pem = servers["b.example"].pem
            write(tmp_path / "certificates" / "b.example.pem", pem, foreign.key_pem())
            node.signal(signal.SIGHUP)
            refused = "configuration reload failed"
            wait_until(lambda: node.find(refused), "refused")
            assert get(node.edge, "b.example", authority)[0] == 200

            # Neither does a certificate whose handshakes would fail.
            weak = issue("a.example", names=("a.example",), key=ec.generate_private_key(SHORT))
            write(tmp_path / "weak.pem", weak.pem, weak.key_pem())
            changed = HTTPS.replace('"certificates"', '"weak.pem"').replace("5m", "9m")
            config.write_text(changed + SITE.format(origin=origin.url))
            node.signal(signal.SIGHUP)
            wait_until(
                lambda: any("TLS handshake" in str(line.get("errors")) for line in node.log()),
                "the certificate is rejected",
            )
            _, fields = get(node.edge, "b.example", authority, "/fresh?3")
            assert fields["strict-transport-security"] == "max-age=300"


@pytest.mark.slow
def test_failure_to_install_certificates_rolls_the_sites_back(tmp_path: Path) -> None:
    (program := tmp_path / "program.py").write_text(FAILING_PROGRAM)
    server = issue("a.example", names=("a.example",))
    write(tmp_path / "certificates" / "a.pem", server.pem, server.key_pem())
    with running_origin() as origin:
        (config := tmp_path / "neurocache.toml").write_text(SITE.format(origin=origin.url))
        with served(tmp_path, program=(sys.executable, str(program))) as node:
            config.write_text(HTTPS + SITE.format(origin=origin.url))
            node.signal(signal.SIGHUP)
            wait_until(lambda: node.find("configuration reload failed"), "the reload has failed")
            assert node.get("/fresh")[0] == 200  # The new sites would redirect it.


# -- Clients that have to show a certificate, at a real node: by curl, and with no way round.


@pytest.mark.needs("curl")
@pytest.mark.slow
def test_only_clients_with_a_certificate_get_in(tmp_path: Path) -> None:
    root = issue("Clients", is_authority=True)
    client = issue("me", root)
    pem = write(tmp_path / "me.pem", client.pem, client.key_pem())
    authority = write(tmp_path / "clients.pem", root.pem)
    options = (
        "--set",
        "https.client_certificates=required",
        "--set",
        f"https.client_ca_file={authority}",
        "--set",
        "objects.hosts=127.0.0.1",
    )
    with running_origin() as origin, served(tmp_path, "--origin", origin.url, *options) as node:
        url = f"https://localhost:{node.edge.port}/fresh"
        own = str(tmp_path / "data" / "https" / "ca" / "ca.pem")

        def fetch(*words: str) -> subprocess.CompletedProcess[str]:
            command = ["curl", "-sS", "--max-time", "30", "--cacert", own, *words, url]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        for version in ("--http1.1", "--http2"):
            done = fetch(version, "--cert", str(pem))
            assert (done.returncode, done.stdout) == (0, "hello from the origin"), done.stderr
            done = fetch(version)
            assert (done.returncode, done.stdout) == (REFUSED, ""), done.stderr
            assert "certificate required" in done.stderr
        with open_connection(Transport.QUIC, node.edge.port, identity=pem.read_bytes()) as quic:
            assert quic.get("/fresh") == 200
        with pytest.raises(Rejected, match="certificate_required"):
            visit(Transport.QUIC, node.edge.port)
        count = len(origin.requests)
        token = (tmp_path / "data" / "token").read_text().strip()
        authorized = {"Authorization": f"Bearer {token}"}
        assert request(node.edge, "PUT", "/cache/a", b"mine", headers=authorized)[0] == 201
        for path in ("/fresh", "/unknown", "/cache/a", "/cache/b"):
            status, fields, _ = request(node.edge, "GET", path)
            assert status == 308, path
            assert fields["location"] == f"https://{node.edge}{path}"
        assert len(origin.requests) == count

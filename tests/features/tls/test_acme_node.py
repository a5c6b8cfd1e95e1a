"""Tests of ACME issuance for real nodes against pebble, Let's Encrypt's test server."""

from __future__ import annotations

import base64
import signal
from pathlib import Path

import pytest
from cryptography import x509

from neuro.cli.admin_client import AdminClient
from neuro.cli.admin_endpoints import CONFIG_SITE
from tests.engine.protocols.tls_transports import Transport, open_connection
from tests.support.certificate_files import write
from tests.support.https import (
    get,
    read_requested,
    resumes,
    wait_for_certificate,
    write_config,
)
from tests.support.node_process import ServedNode, served, wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.ports import reserve_port, reserve_ports

pytestmark = pytest.mark.needs(*PROGRAMS)


def test_a_name_is_proven_by_http_or_by_tls_and_its_certificate_kept(tmp_path: Path) -> None:
    port, unused = reserve_ports(2)
    words = ["--edge", f"127.0.0.1:{port}", "--config", "neurocache.toml"]
    # This ACME server requires external account binding.
    key = base64.urlsafe_b64encode(b"a secret of 32 bytes, or of more").rstrip(b"=")
    write(tmp_path / "account.eab", b"customer-7 " + key + b"\n")
    with running_pebble(
        tmp_path / "pebble",
        http_port=unused,
        tls_port=port,
        account_keys={"customer-7": key.decode()},
    ) as pebble:
        root = write(tmp_path / "root.pem", pebble.read_root())
        binding = f'acme_eab_file = "{tmp_path}/account.eab"'
        write_config(tmp_path, pebble, "acme", "a.example.org", more=binding)
        with served(tmp_path, *words) as node:
            wait_for_certificate(node, "a.example.org", root)
            assert read_requested(node) == [
                ("a.example.org", "http-01"),
                ("a.example.org", "tls-alpn-01"),
            ]
        # No certificate is requested after a restart.
        with served(tmp_path, *words) as node:
            wait_for_certificate(node, "a.example.org", root)
            assert not read_requested(node)
    (file,) = (tmp_path / "data" / "https" / "secrets" / "certificate").rglob("a.example.org")
    assert file.stat().st_mode & 0o777 == 0o600
    assert len(x509.load_pem_x509_certificates(file.read_bytes())) == 2


@pytest.mark.slow
def test_private_acme_server_issues_for_a_private_name(tmp_path: Path) -> None:
    port = reserve_port()
    with running_pebble(tmp_path / "pebble", http_port=port, tls_port=port) as pebble:
        root = write(tmp_path / "root.pem", pebble.read_root())
        write_config(tmp_path, pebble, "acme", "localhost", "app.internal")
        with served(tmp_path, "--edge", f"127.0.0.1:{port}", "--no-cluster") as node:
            wait_for_certificate(node, "app.internal", root)
            assert get(node.edge, "localhost", tmp_path / "data/https/ca/ca.pem", "/")[0] == 421
            assert {name for name, _ in read_requested(node)} == {"app.internal"}


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_one_node_orders_another_serves_the_challenge_and_all_get_it(tmp_path: Path) -> None:
    port, *raft = reserve_ports(3)
    peers = ",".join(f"{node}=127.0.0.1:{each}" for node, each in enumerate(raft, 1))
    clients = [reserve_port() for _ in raft]
    nodes: list[ServedNode] = []
    words: list[str] = []
    with running_pebble(tmp_path / "pebble", http_port=port, tls_port=port) as pebble:
        root = write(tmp_path / "root.pem", pebble.read_root())
        # The ACME server reaches only node 2, and only node 1 wants a certificate.
        for node, source in ((1, "acme"), (2, "auto")):
            directory = tmp_path / str(node)
            write_config(directory, pebble, "acme", "a.example.org")
            edge = f"127.0.0.1:{port if node == 2 else 0}"
            words = ["--id", str(node), "--peers", peers, "--config", "neurocache.toml"]
            words += ["--client-bind", f"127.0.0.1:{clients[node - 1]}", "--edge", edge]
            nodes.append(ServedNode(directory, *words, "--tls", source))
        try:
            for each in nodes:
                each.wait_until_ready()
            wait_for_certificate(nodes[0], "a.example.org", root)
            assert read_requested(nodes[0]) == [("a.example.org", "http-01")]
            nodes[1].signal(signal.SIGTERM)
            nodes[1].wait()
            nodes[1] = ServedNode(tmp_path / "2", *words)
            nodes[1].wait_until_ready()
            wait_for_certificate(nodes[1], "a.example.org", root)
            assert not read_requested(nodes[1])
            one, other = nodes[0].edge, nodes[1].edge
            # Each node has its own keys until the cluster has had a leader for a few seconds.
            wait_until(lambda: resumes(one, other, "a.example.org", root), "common ticket keys")
            for transport in Transport:
                ticket = None
                for address in (one, other):
                    with open_connection(transport, address.port, ticket=ticket) as connection:
                        connection.get()
                    assert connection.is_resumed == (address is other)
                    ticket = connection.ticket
        finally:
            for each in nodes:
                each.process.kill()
                each.process.wait()


@pytest.mark.slow
def test_first_site_of_a_node_without_a_file_gets_a_certificate(tmp_path: Path) -> None:
    port = reserve_port()
    with running_pebble(tmp_path / "pebble", http_port=port, tls_port=port) as pebble:
        args = ["--edge", f"127.0.0.1:{port}", "--tls", "acme"]
        args += ["--set", f"https.acme_directory={pebble.directory_url}"]
        with served(tmp_path, *args, "--set", f"https.acme_ca_file={pebble.ca_file}") as node:
            site = {"hosts": ["a.example.org"], "respond": [{"status": 421, "body": "none"}]}
            AdminClient(node.admin, 60_000).post(CONFIG_SITE, {"base": 0, "site": site})
            root = write(tmp_path / "root.pem", pebble.read_root())
            wait_for_certificate(node, "a.example.org", root)

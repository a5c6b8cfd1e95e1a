"""Tests of configurations with many sites and certificates, by the nodes' own counters."""

from __future__ import annotations

import base64
import random
import signal
import socket
import ssl
from typing import TYPE_CHECKING

import pytest

from neuro.util.units import parse_address
from tests.support.certificate_files import issue, write
from tests.support.node_process import request, served, wait_until
from tests.support.revisions import (
    push_config,
    revision_cluster,
    running_origin,
    site_table,
    spawn_with_settings,
    wait_for_revision,
)

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.node_process import ServedNode

SITES = 120
ISSUER = issue("Intermediate", issue("Root", is_authority=True), is_authority=True)


def write_certificate(directory: Path, number: int) -> bytes:
    """Write a new certificate, with a comment that makes all of them exceed 2 MiB compressed."""
    leaf = issue("leaf", ISSUER, names=(f"s{number}.test",))
    comment = base64.encodebytes(random.Random(number).randbytes(20_000))
    write(directory / "tls" / f"{number}.pem", comment, leaf.key_pem(), leaf.pem, ISSUER.pem)
    return leaf.pem


def get_certificate(node: ServedNode, name: str) -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with (
        socket.create_connection(node.edge) as plain,
        context.wrap_socket(plain, server_hostname=name) as secure,
    ):
        return ssl.DER_cert_to_PEM_cert(secure.getpeercert(binary_form=True) or b"").encode()


def read_work(node: ServedNode) -> tuple[float, float]:
    return (
        node.read_metric("config_sites_compiled_total"),
        node.read_metric("config_certificates_parsed_total"),
    )


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_a_push_loads_only_what_has_changed_and_survives_a_restart(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    pems = [write_certificate(tmp_path, number) for number in range(SITES)]
    with revision_cluster(tmp_path, 2) as cluster:
        for number in (1, 2):
            spawn_with_settings(cluster, number)
        for node in cluster.nodes.values():
            node.wait_until_ready()
        text = '[https]\ncertificates = "tls"\n'
        text += "".join(site_table(cluster.origin, host=f"s{n}.test") for n in range(SITES))
        assert push_config(cluster, 1, text, "--canary", "0s") == 0
        wait_for_revision(cluster, 1)
        for node in cluster.nodes.values():
            assert read_work(node) == (SITES, SITES)
            assert get_certificate(node, "s119.test") == pems[119]

        renewed = write_certificate(tmp_path, 119)
        assert push_config(cluster, 2, text + "x_cache = true\n", "--canary", "0s") == 0
        wait_for_revision(cluster, 2)
        for node in cluster.nodes.values():
            assert read_work(node) == (SITES + 1, SITES + 1)
            assert get_certificate(node, "s119.test") == renewed

        write(tmp_path / "tls" / "7.pem", pems[7])
        capsys.readouterr()
        assert push_config(cluster, 1, text) != 0
        assert "`tls/7.pem:1`: no private key matches" in capsys.readouterr().err

        # Without a quorum, only the saved revision has the certificates.
        for number in (1, 2):
            cluster.kill(number)
        node = spawn_with_settings(cluster, 2)
        wait_until(lambda: node.find("ready"), "node 2 has started")
        ready = node.find("ready") or {}
        node.edge, node.admin = parse_address(ready["edge"]), parse_address(ready["admin"])
        assert read_work(node) == (SITES, 0)
        assert get_certificate(node, "s119.test") == renewed


@pytest.mark.slow
def test_a_reload_compiles_only_the_sites_whose_files_have_changed(tmp_path: Path) -> None:
    count = 40  # More than one step of `open_gradually`.
    with running_origin() as origin:
        rule = '[[site.error_page]]\nstatus = [404]\nreplace_origin = true\nfile = "{}.html"\n'
        sites = (site_table(origin, rule.format(min(n, 1)), f"s{n}.test") for n in range(count))
        write(tmp_path / "neurocache.toml", "".join(sites).encode())
        for number in (0, 1):
            write(tmp_path / f"{number}.html", b"old")
        with served(tmp_path, "--no-cluster") as node:
            for done, (changed, compiled) in enumerate([(0, count + 1), (1, 2 * count)]):
                write(tmp_path / f"{changed}.html", b"new")
                node.signal(signal.SIGHUP)
                wait_until(lambda: len(node.find_all("configuration reloaded")) > done, "reload")  # noqa: B023
                assert read_work(node)[0] == compiled
                bodies = [
                    request(node.edge, "GET", f"/wrong{done}", headers={"Host": f"s{n}.test"})[2]
                    for n in (0, count - 1)
                ]
                assert bodies == [b"new", b"new" if changed else b"old"]

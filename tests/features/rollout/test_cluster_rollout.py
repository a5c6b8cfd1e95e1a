"""Tests of cluster configuration on three real nodes: push, canary, rollback and quorum loss."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING
from unittest import mock

import pytest

from neuro.cli import exit_codes
from neuro.errors import AdminRejected
from neuro.util.units import parse_address
from tests.support.certificate_files import write
from tests.support.cluster import Cluster
from tests.support.etcd_server import EtcdServer
from tests.support.https import wait_for_certificate
from tests.support.node_process import wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.ports import reserve_port
from tests.support.revisions import (
    HOST,
    call_config_api,
    get_page,
    push_config,
    read_history,
    revision_cluster,
    run_ctl_config,
    site_table,
    spawn_with_settings,
    start_with_revision,
    wait_for_revision,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.real_deadlines]

PAGES = [f"/{half}{number}" for number in range(10) for half in "pq"]
BREAKS_HALF = '[[site.rewrite]]\npath = "/q*"\nto = "/wrong"\n'
PACE_S = 0.02
Capture = pytest.CaptureFixture[str]


@contextlib.contextmanager
def clients(group: Cluster) -> Iterator[set[int]]:
    """Send up to 50 requests/s to each node, and yield the nodes that served a wrong response."""
    wrong: set[int] = set()
    is_over = threading.Event()

    def visit(node: int) -> None:
        for path in itertools.cycle(PAGES):
            if is_over.wait(PACE_S):
                return
            if get_page(group, node, path) != (200, path):
                wrong.add(node)

    with ThreadPoolExecutor() as pool:
        visits = pool.map(visit, list(group.nodes))
        try:
            yield wrong
        finally:
            is_over.set()
        list(visits)


def find_wrong(group: Cluster) -> list[tuple[int, str]]:
    pairs = itertools.product(group.nodes, PAGES)
    return [(node, path) for node, path in pairs if get_page(group, node, path) != (200, path)]


def push_revision(group: Cluster, node: int, text: str, **more: object) -> int:
    return int(
        call_config_api(group, node, "push", json.dumps({"text": text, **more}).encode())["number"]
    )


def test_three_nodes_run_one_configuration(tmp_path: Path, capsys: Capture) -> None:
    with revision_cluster(tmp_path, 3) as group:
        start_with_revision(group, site_table(group.origin))
        assert not find_wrong(group) + find_wrong(group) + find_wrong(group)
        push_with_a_file(group, capsys)
        push_what_breaks_half_the_pages(group, capsys)
        push_twice_at_once(group)
        go_back_by_hand(group, capsys)
        kill_canary_node(group)
        lose_the_majority(group, capsys)


def push_with_a_file(group: Cluster, capsys: Capture) -> None:
    (group.directory / "gone.html").write_text("so sorry")
    rules = '[[site.bypass]]\npath = ["/q*"]\n'
    rules += '[[site.error_page]]\nstatus = [404]\nfile = "gone.html"\nreplace_origin = true\n'
    assert push_config(group, 2, site_table(group.origin, rules), "--canary", "1s") == exit_codes.OK
    said = capsys.readouterr().out
    assert "+[[site.bypass]]" in said and "+file gone.html" in said
    cause = r"because of `\[\[site.bypass]]` at revision 2:4"
    assert re.search(f" hits would bypass the cache {cause}, for example {HOST}/q", said)
    assert "runs it as a canary for 1s" in said or "requests failed on node" in said
    assert "revision 2 is active on 3 of 3 nodes" in said
    assert {get_page(group, node, "/wrong-page") for node in group.nodes} == {(404, "so sorry")}
    assert group.origin.request_counts["/wrong-page"] == 1, (
        "they share, though each has the page elsewhere"
    )

    hook = '[acme_dns]\nhook = "/bin/sh"\n'
    with pytest.raises(AdminRejected, match=r"acme_dns\.hook: not allowed in the cluster"):
        push_revision(group, 1, hook + site_table(group.origin))
    assert push_config(group, 3, "[edge]\nthreads = 2\n") == exit_codes.USAGE
    assert "site.toml:2: edge.threads: not allowed in the cluster" in capsys.readouterr().err
    for reply, code in (("\n", exit_codes.FAILED), ("y\n", exit_codes.USAGE)):
        # The file also removes the site, so it is validated only after a confirmation.
        with mock.patch("sys.stdin", mock.Mock(isatty=lambda: True, readline=reply.lower)):
            assert run_ctl_config(group, 3, "push", str(group.directory / "site.toml")) == code
        assert f"removes: site {HOST}\nPush it?" in capsys.readouterr().err
    assert push_config(group, 3, site_table(group.origin), "--canary", "0s") == exit_codes.OK


def push_what_breaks_half_the_pages(group: Cluster, capsys: Capture) -> None:
    """All of them are in every cache, and would be for an hour."""
    with clients(group) as wrong:
        code = push_config(group, 1, site_table(group.origin, BREAKS_HALF), "--canary", "60s")
        wait_for_revision(group, 3)
    said = capsys.readouterr()
    assert code == exit_codes.FAILED
    assert "hits would request a different path from the origin" in said.out
    assert "revision 4 was aborted; revision 3 stays active" in said.err
    (canary,) = wrong
    assert f"requests failed on node {canary}, 0 of" in said.err
    assert not find_wrong(group)


def push_twice_at_once(group: Cluster) -> None:
    def push(node: int) -> int | str:
        text = site_table(group.origin, f'[[site.rewrite]]\npath = "/p*"\nto = "/of-{node}"\n')
        try:
            return push_revision(group, node, text, base=3, canary_s=0)
        except AdminRejected as error:
            return error.message

    with ThreadPoolExecutor() as pool:
        responses = dict(zip((2, 3), pool.map(push, (2, 3)), strict=True))
    (winner,) = (node for node, response in responses.items() if response == 5)
    rejection = str(responses[5 - winner])
    assert "revision 5 was pushed first" in rejection and f'+to = "/of-{winner}"' in rejection
    wait_for_revision(group, 5)
    assert {get_page(group, node, "/p-new") for node in group.nodes} == {(200, f"/of-{winner}")}


def go_back_by_hand(group: Cluster, capsys: Capture) -> None:
    assert run_ctl_config(group, 1, "rollback") == exit_codes.OK
    assert "revision 6 is active on 3 of 3 nodes" in capsys.readouterr().out
    assert {get_page(group, node, "/p-new") for node in group.nodes} == {(200, "/p-new")}
    assert (
        run_ctl_config(group, 2, "diff", "3", "4")
        == run_ctl_config(group, 2, "history")
        == exit_codes.OK
    )
    said = capsys.readouterr().out
    assert '+to = "/wrong"' in said and "6\tactive\t1,2,3\t" in said and "4\taborted" in said
    assert run_ctl_config(group, 3, "get") == exit_codes.OK
    assert capsys.readouterr().out == site_table(group.origin)


def kill_canary_node(group: Cluster) -> None:
    """Kill the canary node while it caches a wrong response that has a normal status."""
    assert not find_wrong(group)
    rule = '[[site.rewrite]]\npath = "/q*"\nto = "/other"\n'
    number = push_revision(group, 1, site_table(group.origin, rule), canary_s=3_600)
    wait_until(lambda: read_history(group, 1)["canary_node"], "a canary node")
    canary = read_history(group, 1)["canary_node"]
    wait_until(lambda: get_page(group, canary, "/q0") == (200, "/other"), "the new rule")
    # Reloading the local file keeps the canary revision.
    assert not call_config_api(group, canary, "reload", b"")["changes"]
    assert {node for node, _ in find_wrong(group)} == {canary}
    group.kill(canary)
    spawn_with_settings(group, canary).wait_until_ready()
    assert not find_wrong(group)
    wait_for_revision(group, 6)
    wait_until(lambda: not read_history(group, 1)["next"], "the end of the roll-out")
    row = read_history(group, 1)["revisions"][0]
    assert (row["number"], row["state"]) == (number, "aborted")


def lose_the_majority(group: Cluster, capsys: Capture) -> None:
    for node in (1, 2, 3):
        group.kill(node)
    last = spawn_with_settings(group, 3)
    wait_until(lambda: last.find("ready"), "the last node")
    line = last.find("ready") or {}
    assert line["sites"] == [HOST]
    last.edge, last.admin = parse_address(line["edge"]), parse_address(line["admin"])
    assert not find_wrong(group)
    assert push_config(group, 3, site_table(group.origin, BREAKS_HALF)) == exit_codes.FAILED
    assert "the cluster has no quorum: nothing was changed" in capsys.readouterr().err


@pytest.mark.needs("etcd", *PROGRAMS)
def test_in_etcd_a_node_without_sites_gets_them_and_their_certificate(
    tmp_path: Path, capsys: Capture
) -> None:
    etcd, port, name = EtcdServer(tmp_path / "etcd"), reserve_port(), "a.example.org"
    with (
        running_pebble(tmp_path / "pebble", http_port=port, tls_port=port) as pebble,
        revision_cluster(tmp_path, 2, etcd=etcd) as group,
        contextlib.ExitStack() as stack,
    ):
        etcd.start()
        stack.callback(etcd.kill)
        root = write(tmp_path / "root.pem", pebble.read_root())
        shutil.copy(pebble.ca_file, group.make_directory(1) / "acme.pem")
        https = f'[https]\ncertificates = "acme"\nnames = ["{name}"]\nacme_ca_file = "acme.pem"\n'
        https += "redirect = false\n"
        https += f'acme_directory = "{pebble.directory_url}"\n'
        # The ACME server validates against the node that has no sites in its file.
        second = spawn_with_settings(
            group, 2, "", "--set", "cache.negative_ttl=1s", "--edge", f"127.0.0.1:{port}"
        )
        second.wait_until_ready()
        spawn_with_settings(group, 1, https + site_table(group.origin)).wait_until_ready()
        wait_for_revision(group, 1)
        for running in group.nodes.values():
            wait_for_certificate(running, name, root)
        assert get_page(group, 2, "/a") == (200, "/a")

        text = f'[cache]\nnegative_ttl = "2s"\n{https}{site_table(group.origin)}'
        assert push_config(group, 1, text, "--canary", "0s") == exit_codes.OK
        assert "`cache.negative_ttl` has no effect on node 2" in capsys.readouterr().out
        wait_for_revision(group, 2)

        # A cluster that lost its log recovers the revision that its nodes were running.
        etcd.kill()
        shutil.rmtree(tmp_path / "etcd")
        etcd.start()
        group.kill(1)
        group.kill(2)
        spawn_with_settings(group, 2).wait_until_ready()
        wait_for_revision(group, 2)
        assert call_config_api(group, 2, "revision")["files"] == ["acme.pem"]

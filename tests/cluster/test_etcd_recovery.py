"""Real nodes keep their uploads and sites when all of them stop, or etcd is restored or wiped."""

from __future__ import annotations

import contextlib
import shutil
import time
from typing import TYPE_CHECKING

import pytest

from neuro.cli import exit_codes
from neuro.features.objects.object_repair import DOWN_S_MIN, POLL_S
from tests.support.etcd_server import EtcdServer
from tests.support.node_process import request, wait_until
from tests.support.revisions import (
    get_page,
    push_config,
    read_history,
    revision_cluster,
    site_table,
    start_with_revision,
    wait_for_revision,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.cluster import Cluster

pytestmark = [pytest.mark.needs("etcd", "etcdctl"), pytest.mark.real_deadlines, pytest.mark.slow]
ADDED_HOST = "added.test"


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[EtcdServer]:
    server = EtcdServer(tmp_path / "etcd")
    server.start()
    yield server
    server.kill()


@contextlib.contextmanager
def run_pair(directory: Path, etcd: EtcdServer, *args: str) -> Iterator[Cluster]:
    flags = ("--local-writes", *args)
    with revision_cluster(directory, 2, etcd=etcd, node_args=lambda _: flags) as cluster:
        start_with_revision(cluster, site_table(cluster.origin))
        cluster.wait_until_joined()
        yield cluster


def write(cluster: Cluster, node: int, method: str, key: str, body: bytes | None = None) -> None:
    edge = cluster.nodes[node].edge
    wait_until(lambda: request(edge, method, f"/cache/{key}", body)[0] in (201, 204), "a write")


def read(cluster: Cluster, key: str) -> set[bytes | int]:
    """Return the bodies with which the running nodes respond, or the statuses of their errors."""
    replies = [request(node.edge, "GET", f"/cache/{key}") for node in cluster.nodes.values()]
    return {body if status == 200 else status for status, _, body in replies}


def list_warnings(cluster: Cluster, node: int) -> list[str]:
    return list(cluster.nodes[node].get_json("/readyz")[1].get("warnings", ()))


def add_site(cluster: Cluster) -> None:
    text = site_table(cluster.origin) + site_table(cluster.origin, host=ADDED_HOST)
    assert push_config(cluster, 1, text, "--canary", "0s") == exit_codes.OK
    wait_for_revision(cluster, 2)


def has_added_site(cluster: Cluster) -> bool:
    return all(get_page(cluster, node, "/a", ADDED_HOST) == (200, "/a") for node in cluster.nodes)


@pytest.mark.release
def test_upload_outlasts_an_orderly_stop_of_all_nodes(tmp_path: Path, etcd: EtcdServer) -> None:
    flags = "--set", "cluster.leave_on_shutdown=true", "--set", "objects.copies=1"
    with run_pair(tmp_path, etcd, *flags) as cluster:
        cluster.stop(1)
        write(cluster, 2, "PUT", "key", b"body")
        cluster.stop(2)
        cluster.spawn(1).wait_until_ready()
        wait_until(lambda: "uploads_underreplicated" in list_warnings(cluster, 1), "the warning")
        time.sleep(DOWN_S_MIN + 3 * POLL_S)  # Nothing shows that the copy now counts as lost.
        assert read(cluster, "key") == {503}
        cluster.spawn(2).wait_until_ready()
        wait_until(lambda: read(cluster, "key") == {b"body"}, "the upload")
        assert "log_rewound" not in list_warnings(cluster, 2)


def test_restore_of_etcd_keeps_later_uploads_deletions_and_sites(
    tmp_path: Path, etcd: EtcdServer
) -> None:
    with run_pair(tmp_path, etcd) as cluster:
        for key in "changed", "deleted":
            write(cluster, 1, "PUT", key, b"first")
        etcd.pause()
        etcd.save(tmp_path / "backup")
        etcd.resume()
        for key in "changed", "added":
            write(cluster, 1, "PUT", key, b"second")
        write(cluster, 1, "DELETE", "deleted")
        add_site(cluster)
        etcd.kill()
        etcd.restore(tmp_path / "backup")
        etcd.start()
        wait_until(lambda: any("log_rewound" in list_warnings(cluster, n) for n in (1, 2)), "alert")

        def is_recovered() -> bool:
            found = [read(cluster, key) for key in ("changed", "added", "deleted")]
            notes = [row["note"] for row in read_history(cluster, 1)["revisions"]]
            return found == [{b"second"}, {b"second"}, {404}] and "saved copy" in notes[0]

        wait_until(is_recovered, "the newer state")
        wait_for_revision(cluster, 2)
        assert has_added_site(cluster)


def test_newest_revision_wins_after_a_wipe_although_an_outdated_node_starts_first(
    tmp_path: Path, etcd: EtcdServer
) -> None:
    with run_pair(tmp_path, etcd) as cluster:
        cluster.stop(2)
        add_site(cluster)
        cluster.stop(1)
        etcd.kill()
        shutil.rmtree(tmp_path / "etcd")
        etcd.start()
        cluster.spawn(2).wait_until_ready()
        wait_until(lambda: read_history(cluster, 2)["stable"] == 1, "the outdated revision")
        cluster.spawn(1).wait_until_ready()
        wait_for_revision(cluster, 2)
        assert has_added_site(cluster)
        assert "log_rewound" in list_warnings(cluster, 1)


@pytest.mark.release
def test_file_of_a_new_node_that_starts_first_after_a_wipe_does_not_replace_the_sites(
    tmp_path: Path, etcd: EtcdServer
) -> None:
    with revision_cluster(tmp_path, 2, etcd=etcd) as cluster:
        old_file = tmp_path / "old.toml"
        old_file.write_text(site_table(cluster.origin, host=ADDED_HOST))
        new_file = tmp_path / "new.toml"
        new_file.write_text(site_table(cluster.origin))
        cluster.spawn(1, "--config", str(old_file)).wait_until_ready()
        wait_for_revision(cluster, 1)
        cluster.stop(1)
        etcd.kill()
        shutil.rmtree(tmp_path / "etcd")
        etcd.start()
        cluster.spawn(2, "--config", str(new_file)).wait_until_ready()
        wait_for_revision(cluster, 1)
        cluster.spawn(1, "--config", str(old_file)).wait_until_ready()
        wait_for_revision(cluster, 2)
        assert has_added_site(cluster)
        assert "log_rewound" in list_warnings(cluster, 1)

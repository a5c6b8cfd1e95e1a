"""The KV store's basic operations behave alike on Raft and on etcd, with `ctl` and over HTTP."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Iterator
from typing import Any

import pytest

from neuro.cli.main import main
from neuro.cluster.backends.etcd.client import EtcdAccess, EtcdClient
from neuro.cluster.backends.etcd.key_layout import KeyLayout
from neuro.cluster.backends.etcd.kv_proxy import EtcdKvProxy
from neuro.cluster.pki import ca
from neuro.kvstore.client.blocking import BlockingClient
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import TlsFiles
from neuro.util.units import Address
from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import request, wait_until

PURGE_TOKEN = "a-token-that-only-purges"


@pytest.fixture(
    scope="module", params=["raft", pytest.param("etcd", marks=pytest.mark.needs("etcd"))]
)
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp(request.param)
    with contextlib.ExitStack() as stack:
        etcd = enter_etcd(stack, directory, request.param)
        (directory / "purge.token").write_text(PURGE_TOKEN)
        args = "--set", f"admin.purge_token_file={directory}/purge.token"
        made = stack.enter_context(Cluster(directory, *args, count=1, etcd=etcd, has_tls=True))
        made.start()
        wait_until(lambda: ctl(made, "health", "--cluster") == 0, "a healthy cluster")
        yield made


def ctl(cluster: Cluster, *args: str, files: TlsFiles | None = None) -> int:
    files = files or cluster.client_tls
    assert files is not None
    tls = f"--tls={files.ca},{files.certificate},{files.key}"
    return main(["ctl", *args, f"--endpoints={cluster.get_kv_address(1)}", tls, "--timeout=60s"])


def call(cluster: Cluster, path: str, token: str | None = None, **body: str) -> tuple[int, Any]:
    if token is None:
        token = (cluster.directory / "1/data/token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    method, data = ("POST", json.dumps(body).encode()) if body else ("GET", None)
    status, _, text = request(cluster.nodes[1].admin, method, f"/api/v1/kv{path}", data, headers)
    return status, json.loads(text)


def test_ctl_puts_gets_and_deletes(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl(cluster, "put", "color", "blue") == 0
    assert ctl(cluster, "put", "color", "red", "--if-revision=0") == 6
    assert ctl(cluster, "put", "color", "red", "--if-value=green") == 6
    assert ctl(cluster, "put", "color", "red", "--if-value=blue") == 0
    capsys.readouterr()
    assert (ctl(cluster, "get", "color"), capsys.readouterr().out) == (0, "red")
    assert [ctl(cluster, verb, "color") for verb in ("del", "del", "get")] == [0, 3, 3]


async def test_prefix_selects_only_the_keys_of_clients(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await client.call("delete", key="", prefix=True)
        for key in "a", "b/", "b/1", "b/é", "c":
            await client.call("put", key=key, value=b"")
        assert [item["key"] async for item in client.scan("b/", page_size=1)] == [
            "b/",
            "b/1",
            "b/é",
        ]
        assert (await client.call("delete", key="b/", prefix=True))["deleted"] == 3
        assert [item["key"] async for item in client.scan()] == ["a", "c"]
    layout = KeyLayout("name")
    assert layout.user.startswith(layout.prefix)
    assert layout.user >= layout.watched_end


def test_reader_certificate_cannot_write(cluster: Cluster) -> None:
    reader = ca.issue_client(cluster.directory / "ca", "reader", role=ClientRole.READER)
    assert ctl(cluster, "put", "guarded", "1") == 0
    assert ctl(cluster, "get", "guarded", files=reader) == 0
    assert ctl(cluster, "put", "guarded", "2", files=reader) != 0
    assert ctl(cluster, "del", "guarded", files=reader) != 0
    assert call(cluster, "?key=guarded")[1]["value"] == "1"


def test_http_needs_the_node_token_also_for_reads(cluster: Cluster) -> None:
    status, written = call(cluster, "/put", key="binary", value_b64="/wA=")
    assert status == 200
    for token in "", PURGE_TOKEN:
        assert call(cluster, "?key=binary", token)[0] in (401, 403)
        assert call(cluster, "/put", token, key="binary", value="")[0] in (401, 403)
        assert call(cluster, "/delete", token, key="binary")[0] in (401, 403)
    record = call(cluster, "?key=binary")[1]
    assert (record["value_b64"], record["mod_revision"]) == ("/wA=", written["revision"])
    assert call(cluster, "/put", key="", value="")[0] == 400
    assert call(cluster, "/put", key="large", value="x" * (2**20 + 1))[0] == 413
    assert call(cluster, "/delete", key="binary")[0] == 200
    assert call(cluster, "?key=binary")[0] == 404


async def test_node_on_etcd_rejects_other_operations_with_a_reason() -> None:
    async with EtcdKvProxy(EtcdClient(EtcdAccess(())), "name", 1) as server:
        address = Address(*server.address)
        blocking = BlockingClient([address], timeout_ms=120_000)
        async with Client([address], timeout_ms=120_000) as client:
            for rejected in (
                client.txn([], []),
                anext(client.watch("k")),
                client.call("put", key="k", value="v", lease=1),
                asyncio.to_thread(blocking.call, "members"),
            ):
                with pytest.raises(ClientError, match="this cluster uses etcd") as caught:
                    await rejected
                assert caught.value.remote_code == "no_store"
                assert caught.value.is_certain
        reader, writer = await asyncio.open_connection(*address)
        writer.write(b"\xff\xff\xff\xff nonsense")
        await reader.read()  # An invalid frame ends the connection.
        writer.close()

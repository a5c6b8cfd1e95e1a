"""A directory as an origin: responses, deployments, failures and the node's lifecycle."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import itertools
import os
import random
import re
import shutil
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from email.utils import formatdate
from pathlib import Path

import pytest

from neuro.cli.main import main
from neuro.edge.files import servers
from neuro.edge.files.responses import TTL_S
from neuro.edge.files.versions import HASHED_BYTES_MAX
from neuro.util.linux_process import list_children
from neuro.util.served_directory import ServedDirectory
from tests.edge.files.trees import point, write
from tests.support.cluster import Cluster
from tests.support.lifecycle import enter_service, exit_service
from tests.support.node_process import DEADLINE_S, ServedNode, request, served, wait_until

CONFIG = """
[node]
directories = ["{home}/releases"]
[cache]
negative_ttl = "1h"
[[site]]
hosts = ["*"]
origins = [{{ url = "file://{home}/current", fallback = "/index.html" }}]
compression.encodings = ["gzip"]
rewrite = [{{ path = "/prefix/*", to = "/$1" }}]
access = [{{ path = ["/private/*"], deny = ["127.0.0.1"] }}]
bypass = [{{ path = ["/uncached*"] }}]
ttl = [
  {{ path = ["/assets/*"], ttl = "1h", mode = "force" }},
  {{ ttl = "1h", stale_while_revalidate = "1h", stale_if_error = "1h" }},
]
response_headers = [{{ path = ["/assets/*"], set.Cache-Control = "max-age=3600, immutable", remove = ["ETag"] }}]
stale = [{{ outdated_max = "1/10" }}]
"""


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("files")


@pytest.fixture(scope="module")
def node(home: Path) -> Iterator[ServedNode]:
    deploy(home, "first")
    write(home / "neurocache.toml", CONFIG.format(home=home))
    with served(home, memory="64MiB") as started:
        yield started


@pytest.fixture
def www(home: Path, node: ServedNode) -> Path:
    return (home / "current").resolve()


def deploy(home: Path, name: str) -> None:
    point(home / "current", write(home / "releases" / name / "index.html", name).parent)


def get(node: ServedNode, path: str, **headers: str) -> tuple[int, dict[str, str], bytes]:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return request(node.edge, "GET", path, headers=named)


def list_servers(node: ServedNode) -> list[int]:
    return list_children(node.process.worker_pid)


@pytest.mark.slow
def test_file_is_compressed_and_cached_for_clients_with_cookies(
    node: ServedNode, www: Path
) -> None:
    write(www / "app.mjs", "export {};\n" * 500)
    headers = {"cookie": "session=1", "accept_encoding": "gzip"}
    status, first, _ = get(node, "/app.mjs", **headers)
    assert (status, first["content-type"]) == (200, "text/javascript; charset=utf-8")
    assert first["content-encoding"] == "gzip"
    wait_until(lambda: "; hit" in get(node, "/app.mjs", **headers)[1]["cache-status"], "a hit")
    assert get(node, "/app.mjs", if_none_match=first["etag"], **headers)[0] == 304


def test_fallback_replaces_only_missing_pages(node: ServedNode, www: Path) -> None:
    for path in (
        "/orders/7",
        "/orders/",
        "/users/jane.doe",
        "/sites/example.com.au",
        "/model.onnx",
    ):
        assert get(node, path, accept="*/*")[0] == (404 if "." in path else 200)
        assert get(node, path, accept="text/html")[::2] == (200, (www / "index.html").read_bytes())
    for path in (
        "/assets/old.js",
        "/robots.txt",
        "/setup.exe",
        "/.env",
        "/.well-known/openid-configuration",
    ):
        assert get(node, path, accept="text/html")[0] == 404


def test_no_rule_extends_the_ttl_of_the_fallback(node: ServedNode, www: Path) -> None:
    def read_caching(path: str) -> tuple[bool, bool]:
        for _ in range(100):
            headers = get(node, path, accept="text/html")[1]
            if hit := re.search(r"; hit; ttl=(\d+)", headers["cache-status"]):
                return int(hit[1]) > TTL_S, "immutable" in headers["cache-control"]
        pytest.fail(f"{path} is not cached")

    write(www / "assets/present", "asset")
    assert read_caching("/assets/present") == (True, True)
    assert read_caching("/assets/late") == read_caching("/assets/late.onnx") == (False, False)


@pytest.mark.slow
def test_only_the_date_of_a_file_itself_gets_a_304(node: ServedNode, www: Path) -> None:
    modified_s = int(write(www / "dated.txt", "text\n" * 500).stat().st_mtime)
    paths = (f"/dated.txt?{number}" for number in itertools.count())
    wait_until(lambda: "last-modified" in get(node, next(paths))[1], "a date", poll_s=0.2)
    path = next(paths)
    for coding, offset_s in itertools.product(("identity", "gzip"), (1, -1, 0)):
        date = formatdate(modified_s + offset_s, usegmt=True)
        status = get(node, path, if_modified_since=date, accept_encoding=coding)[0]
        assert status == (200 if offset_s else 304)
    for offset_s in (1, -1, 0):
        date = formatdate(modified_s + offset_s, usegmt=True)
        status = get(node, next(paths), if_unmodified_since=date)[0]
        assert status == (412 if offset_s else 200)
        assert get(node, path, if_range=date, range="bytes=1-")[0] == (200 if offset_s else 206)


@pytest.mark.parametrize("time_s", [0, 1, 315_532_800, 1_700_000_000, 4_000_000_000])
@pytest.mark.parametrize("name", ["cached", "uncached"])
def test_date_that_a_build_has_set_confirms_nothing(
    node: ServedNode, www: Path, name: str, time_s: int
) -> None:
    path, date = f"/{name}-{time_s}.txt", formatdate(time_s, usegmt=True)
    os.utime(write(www / path[1:], "new"), (time_s, time_s))
    for _ in ("miss", "hit"):
        assert get(node, path, if_range=date, range="bytes=1-")[::2] == (200, b"new")
        assert get(node, path, if_modified_since=date)[::2] == (200, b"new")
        assert get(node, path, if_unmodified_since=date, range="bytes=1-")[0] == 412
        assert "last-modified" not in get(node, path)[1]


def test_only_utf8_is_declared_as_such(node: ServedNode, www: Path) -> None:
    for encoding, suffix in (("utf-8", "; charset=utf-8"), ("latin-1", "")):
        (www / f"{encoding}.shtml").write_text("café", encoding)
        assert node.get(f"/{encoding}.shtml")[1]["content-type"] == f"text/html{suffix}"


@pytest.mark.parametrize("name", [".env", ".git/config", "a/.htpasswd", ".well-known/.env"])
def test_hidden_file_is_not_served(node: ServedNode, www: Path, name: str) -> None:
    point(www / "uncached-link.txt", write(www / name, "secret"))
    for path in (f"/{name}", f"/{name.replace('.', '%2e')}", "/uncached-link.txt"):
        assert node.get(path)[0] == 404, path


def test_redirect_keeps_a_rewritten_prefix(node: ServedNode, www: Path) -> None:
    write(www / "docs/index.html", "docs")
    assert node.get("/prefix/docs?a=1")[1]["location"] == "./docs/?a=1"
    assert node.get("/prefix/docs/")[2] == b"docs"


def test_no_spelling_of_a_path_avoids_an_access_rule(node: ServedNode, www: Path) -> None:
    write(www / "private/a.txt", "secret")
    for path in ("//private/", "/%70rivate/", "/private%2f", "/./private/", "/x/%2e%2e/private/"):
        assert node.get(f"{path}a.txt")[0] in (400, 403, 404)


@pytest.mark.slow
def test_changes_appear_despite_equal_timestamps_and_ttl_rules(node: ServedNode, www: Path) -> None:
    def read_all() -> list[bytes]:
        return [node.get(f"/{name}.txt")[2] for name in ("same", "older", "deleted", "new")]

    for name in ("same", "older", "deleted"):
        os.utime(write(www / f"{name}.txt", "1"), (1_000, 1_000))
    assert read_all() == [b"1", b"1", b"1", b"Not found\n"]
    for name, time_s in (("same", 1_000), ("older", 1), ("new", 1)):
        os.utime(write(www / f"{name}.txt", "2"), (time_s, time_s))
    (www / "deleted.txt").unlink()
    wait_until(lambda: read_all() == [b"2", b"2", b"Not found\n", b"2"], "changes", poll_s=0.2)


def test_replacing_a_link_during_requests_reveals_nothing(node: ServedNode, www: Path) -> None:
    secrets = [write(path, "secret") for path in (www / ".env", www.parent / "outside")]
    targets = [write(www / "public", "public"), *secrets]
    with ThreadPoolExecutor() as pool:
        bodies = pool.submit(lambda: {node.get("/uncached.txt")[2] for _ in range(150)})
        while not bodies.done():
            for target in targets:
                point(www / "uncached.txt", target)
    assert bodies.result() <= {b"public", b"Not found\n"}


@pytest.mark.slow
def test_large_file_is_sliced_and_its_download_survives_a_deployment(
    node: ServedNode, home: Path, www: Path
) -> None:
    content = random.Random(1).randbytes(HASHED_BYTES_MAX + 1)
    (www / "video.mp4").write_bytes(content)
    point(www / "uncached.mp4", www / "video.mp4")
    assert get(node, "/video.mp4", range="bytes=5000000-5000009")[2] == content[5000000:5000010]
    wait_until(
        lambda: "; hit" in get(node, "/video.mp4", range="bytes=5-9")[1]["cache-status"], "a hit"
    )
    connection = http.client.HTTPConnection(*node.edge, timeout=DEADLINE_S)
    connection.request("GET", "/uncached.mp4")
    with connection.getresponse() as download:
        deploy(home, "second")
        shutil.rmtree(www)
        assert node.get("/uncached")[2] == b"second"
        assert download.read() == content
    connection.close()


def test_overwriting_a_file_aborts_its_download(node: ServedNode, www: Path) -> None:
    os.truncate(
        file := write(www / "uncached.bin", ""), 4 << 30
    )  # Sparse, and exceeds all buffers.
    connection = http.client.HTTPConnection(*node.edge, timeout=DEADLINE_S)
    connection.request("GET", "/uncached.bin")
    with connection.getresponse() as download, file.open("r+b") as stream:
        os.pwrite(stream.fileno(), b"new", 3 << 30)
        with contextlib.suppress(ConnectionResetError):
            while data := download.read(1 << 20):
                assert b"n" not in data
        assert download.status == 200 and download.length
    connection.close()
    file.unlink()


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [1 << 20, HASHED_BYTES_MAX + 1], ids=["whole", "sliced"])
def test_growing_file_is_delivered(node: ServedNode, www: Path, size_bytes: int) -> None:
    (file := www / f"{size_bytes}.log").write_bytes(random.Random(1).randbytes(size_bytes))
    with ThreadPoolExecutor() as pool, file.open("ab", buffering=0) as stream:
        bodies = pool.submit(lambda: [node.get(f"/{file.name}")[2] for _ in range(4)])
        while wait([bodies], 0.02).not_done:
            stream.write(b"one more line\n")
    content = file.read_bytes()
    assert all(len(body) >= size_bytes and content.startswith(body) for body in bodies.result())


@pytest.mark.slow
async def test_hung_server_is_replaced_for_the_waiting_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    www = str(write(tmp_path / "index.html", "page").parent)
    pool, others = await enter_service(servers.FileServers()), set(list_children(os.getpid()))
    server = pool.acquire(ServedDirectory(www, "", (www,), ()), lambda: None)
    try:
        address = (await server.get_address())[2:]
        (pid,) = set(list_children(os.getpid())) - others
        os.kill(pid, signal.SIGSTOP)
        async with asyncio.timeout(DEADLINE_S):
            with monkeypatch.context() as patch:
                patch.setattr(servers, "HUNG_S", 0)
                (client := socket.socket(socket.AF_UNIX)).connect(address)
                while pid in list_children(os.getpid()):
                    await asyncio.sleep(0.01)
            reader, writer = await asyncio.open_unix_connection(sock=client)
            writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            assert (await reader.read()).endswith(b"page")
            writer.close()
    finally:
        await exit_service(pool)


@pytest.mark.slow
def test_missing_directory_is_reported_without_a_request(tmp_path: Path) -> None:
    with served(tmp_path, "--origin", f"file://{tmp_path}/www") as node:
        wait_until(lambda: "site_down" in str(node.get_json("/readyz")), "a warning", poll_s=0.2)


@pytest.mark.slow
def test_deployment_fails_no_request(node: ServedNode, home: Path) -> None:
    def poll() -> None:
        while (response := node.get("/uncached"))[2] != b"third":
            assert response[0] == 200

    with ThreadPoolExecutor(16) as pool:
        clients = [pool.submit(poll) for _ in range(16)]
        deploy(home, "third")
        for client in clients:
            client.result()
    wait_until(lambda: len(list_servers(node)) == 1, "the old server exits")


@pytest.mark.slow
def test_origin_is_down_while_its_link_is_forbidden_or_broken(
    node: ServedNode, home: Path, www: Path
) -> None:
    point(home / "current", write(home / "other/index.html", "secret").parent)
    assert node.get("/uncached")[0] == 502
    wait_until(lambda: "not permitted" in str(node.find("cannot serve directory")), "the reason")
    shutil.rmtree(www)
    point(home / "current", www)
    assert node.get("/uncached")[0] == 502
    wait_until(lambda: node.read_metric("origin_up") == 0, "down", poll_s=0.2)
    write(www / "index.html", "recreated")
    wait_until(lambda: node.read_metric("origin_up") == 1, "up without requests", poll_s=0.2)
    assert node.get("/uncached")[2] == b"recreated"


def test_other_processes_get_no_response(node: ServedNode) -> None:
    assert node.get("/uncached")[0] == 200
    inode = str(Path(f"/proc/{list_servers(node)[-1]}/fd/1").stat().st_ino)
    rows = map(str.split, Path("/proc/net/unix").read_text().splitlines())
    (name,) = (row[7] for row in rows if row[6] == inode)
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(DEADLINE_S)
        client.connect(name.replace("@", "\0"))
        assert client.recv(1) == b""


@pytest.mark.slow
@pytest.mark.usefixtures("crashes_expected")
def test_killed_server_and_replaced_worker_keep_serving(node: ServedNode) -> None:
    assert node.get("/uncached")[0] == 200
    os.kill(list_servers(node)[-1], signal.SIGKILL)
    assert node.get("/uncached")[0] == 200
    for number in (signal.SIGUSR2, signal.SIGKILL):
        old = Path(f"/proc/{list_servers(node)[-1]}/fd/0")
        node.replace_worker(number)
        assert node.get("/uncached")[0] == 200
        wait_until(lambda old=old: not old.exists(), "the old server exits")  # type: ignore[misc]


@pytest.mark.slow
@pytest.mark.usefixtures("crashes_expected")
def test_forbidden_link_does_not_prevent_recovery_from_a_crash(
    node: ServedNode, home: Path, www: Path
) -> None:
    point(home / "current", Path("/etc"))
    node.replace_worker(signal.SIGKILL)
    assert node.get("/passwd")[0] == 503
    point(home / "current", www)
    wait_until(lambda: node.get("/uncached")[0] == 200, "the origin recovers", poll_s=0.2)


@pytest.mark.slow
def test_explain_and_doctor_name_the_directory(
    node: ServedNode, home: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    url = f"http://{node.edge}/page"
    main(["ctl", "explain", url, "-v", "--admin", str(node.admin), "--timeout=60s"])
    assert f"file://{home}/current" in capsys.readouterr().out
    main(["doctor", "--data", str(home / "doctor"), "--origin", f"file://{home}/missing"])
    assert "No such file or directory" in capsys.readouterr().out


@pytest.mark.slow
def test_reload_permits_a_directory_and_stops_its_server_later(tmp_path: Path) -> None:
    site = '[[site]]\nhosts = ["*"]\nrespond = [{ status = 204 }]\n'
    file = write(tmp_path / "neurocache.toml", site)
    deploy(tmp_path, "first")
    with served(tmp_path) as node:
        assert not list_servers(node)
        file.write_text(CONFIG.format(home=tmp_path))
        node.signal(signal.SIGHUP)
        wait_until(lambda: node.get("/")[2] == b"first", "the directory is served")
        file.write_text(site)
        node.signal(signal.SIGHUP)
        wait_until(lambda: not list_servers(node), "the server exits")


@pytest.mark.slow
def test_nodes_with_different_timestamps_agree_and_show_a_change(tmp_path: Path) -> None:
    def copy(text: str) -> None:
        for node in (1, 2, 3):
            os.utime(write(tmp_path / f"www{node}/index.html", text), (node, node))

    copy("old")
    video = random.Random(1).randbytes(HASHED_BYTES_MAX + 1)
    for node_id in (1, 2, 3):  # Each node has its own tag for this one.
        (tmp_path / f"www{node_id}/video.mp4").write_bytes(video)
    with Cluster(
        tmp_path, node_args=lambda n: ("--origin", f"file://{tmp_path}/www{n}")
    ) as cluster:
        cluster.start()
        cluster.wait_until_joined()
        nodes = cluster.nodes.values()
        assert len({get(n, f"/?{i}", host="a")[1]["etag"] for n in nodes for i in range(9)}) == 1
        copy("new")
        wait_until(
            lambda: {get(n, "/?0", host="a")[2] for n in nodes} == {b"new"},
            "the change",
            poll_s=0.2,
        )

        for number, each in enumerate(nodes):
            part = get(each, "/video.mp4", host="a", range=f"bytes={number}0000000-{number}0000009")
            assert part[2] == video[number * 10**7 :][:10]
        assert all(get(n, "/video.mp4", host="a")[2] == video for n in nodes)

"""Purges on a real node: scope, durability across kill -9, and authorization."""

from __future__ import annotations

import json
import resource
import signal
import subprocess
import sys
import threading
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.ports import reserve_port
from tests.support.purge_client import TOKEN, curl, purge
from tests.support.recording_origin import (
    RecordingOrigin,
    start_tagging_origin,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    running = start_tagging_origin()
    yield running
    running.close()


@pytest.fixture
def words(origin: RecordingOrigin, tmp_path: Path) -> list[str]:
    token = tmp_path / "purge.token"
    token.write_text(TOKEN + "\n")
    return ["--origin", origin.url, "--no-cluster", "--set", f"admin.purge_token_file={token}"]


def get(node: ServedNode, path: str, *more: str) -> str:
    status, _, body = curl(f"http://{node.edge}{path}", *more)
    assert status == 200
    return body


@pytest.mark.slow
def test_purge_removes_implicit_vary_variants(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    ways = ((), ("-H", "Accept: application/json"), ("-H", "X-Requested-With: XMLHttpRequest"))
    with served(tmp_path, *words) as node:
        base = f"http://{node.edge}"
        kinds: tuple[dict[str, Any], ...] = (
            *({"urls": [f"{base}/a"]}, {"prefixes": [f"{base}/a"]}, {"tags": ["page-a"]}),
        )
        for count, document in enumerate(kinds, 1):
            assert len({get(node, "/a", *way) for way in ways * 2}) == len(ways)
            assert origin.request_counts["/a"] == count * len(ways)
            assert purge(node, **document)[1]["objects"] == len(ways)


def test_each_kind_of_purge_takes_out_what_it_names_and_nothing_else(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    with served(tmp_path, *words) as node:
        base = f"http://{node.edge}"

        def purged(*gone: str, **document: Any) -> None:
            paths = ("/a/1", "/a/2", "/ab", "/b?x=.*")
            for path in paths:
                get(node, path)
            before = dict(origin.request_counts)
            status, response = purge(node, dry_run=True, **document)
            assert (status, response["objects"], response["sequence"]) == (200, len(gone), None)
            status, response = purge(node, **document)
            assert (status, response["objects"]) == (200, len(gone))
            for path in paths:
                get(node, path)
            assert {path for path in paths if origin.request_counts[path] > before[path]} == set(
                gone
            )

        purged("/a/1", urls=[f"{base}/a/1"])
        purged("/a/1", "/ab", urls=[f"{base}/a/1", f"{base}/ab"])
        purged("/a/1", "/a/2", prefixes=[f"{base}/a/"])
        purged("/ab", tags=["page-ab"])
        purged(tags=["page-a.", "page"])
        assert purge(node, tags=["page.*"])[0] == 400
        purged("/a/1", "/a/2", urls=[f"{base}/a/*"])
        purged("/b?x=.*", urls=[f"{base}/b?x=.*"])
        purged("/a/1", "/a/2", "/ab", "/b?x=.*", hosts=[node.edge.host])
        purged("/a/1", "/a/2", "/ab", "/b?x=.*", tags=["all-pages"])
        purged("/a/1", "/a/2", "/ab", "/b?x=.*", all=True)
        purged(hosts=["example.org"])
        assert "surrogate-key" not in node.get("/a/1")[1]


@pytest.mark.slow
def test_a_url_is_purged_with_all_its_variants(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    with served(tmp_path, *words) as node:
        documents: tuple[dict[str, Any], ...] = (
            {"urls": [f"http://{node.edge}/vary"]},
            {"prefixes": [f"http://{node.edge}/va"]},
            {"tags": ["page-vary"]},
        )
        for document in documents:
            before = [get(node, "/vary", "-H", f"X-Kind: {kind}") for kind in "ab"]
            assert before == [get(node, "/vary", "-H", f"X-Kind: {kind}") for kind in "ab"]
            assert purge(node, **document)[1]["objects"] == 2
            after = [get(node, "/vary", "-H", f"X-Kind: {kind}") for kind in "ab"]
            assert not set(before) & set(after)


@pytest.mark.slow
def test_soft_purged_is_stale_and_revalidated(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    with served(tmp_path, *words) as node:
        assert get(node, "/soft") == get(node, "/soft") == "/soft 1"
        assert purge(node, tags=["page-soft"], soft=True)[1]["objects"] == 1
        status, said, body = curl(f"http://{node.edge}/soft")
        assert (status, body) == (200, "/soft 1")
        assert "detail=soft-purged" in said
        deadline = 1_000
        while get(node, "/soft") != "/soft 2":
            deadline -= 1
            assert deadline
        assert "; hit" in curl(f"http://{node.edge}/soft")[1]


def test_purge_requires_the_token(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    with served(tmp_path, *words) as node:
        get(node, "/x")
        assert purge(node, token="x" * 20, all=True)[0] == 401
        assert curl(f"http://{node.admin}/api/v1/purge", "-d", '{"all": true}')[0] == 401
        assert curl(f"http://{node.edge}/x", "-X", "PURGE")[0] == 401
        assert purge(node, regex=["x"])[0] == 400
        assert purge(node)[0] == 400
        assert purge(node, urls=["ftp://x/"])[0] == 400
        assert purge(node, tags=["a"] * 1_001)[0] == 400
        assert get(node, "/x") == "/x 1"
    (tmp_path / "second").mkdir()
    with served(tmp_path / "second", *words[:3]) as node:
        assert purge(node, all=True)[0] == 403
        assert curl(f"http://{node.edge}/x", "-X", "PURGE")[0] == 403


def test_allowed_addresses_purge_without_a_token_and_cannot_be_spoofed(
    origin: RecordingOrigin, tmp_path: Path
) -> None:
    application, outsider, proxy = "127.0.0.2", "127.0.0.3", "127.0.0.4"
    file = tmp_path / "neurocache.toml"
    file.write_text(f'[admin]\npurge_from = ["{application}", "{proxy}", "10.0.0.0/8"]\n')
    args = ("--origin", origin.url, "--no-cluster", "--trusted-proxies", f"{proxy},10.9.9.9")
    cases: tuple[tuple[str, dict[str, str], bool], ...] = (
        (application, {}, True),
        (application, {"NeuroCache-Purge": "prefix"}, True),
        (proxy, {}, True),  # An application on the proxy's host.
        (proxy, {"X-Forwarded-For": "10.0.0.5"}, True),
        (proxy, {"Forwarded": "for=10.0.0.5"}, True),
        ("127.0.0.1", {}, False),
        (outsider, {"X-Forwarded-For": application}, False),
        (proxy, {"X-Forwarded-For": "192.0.2.1"}, False),
        (proxy, {"X-Forwarded-For": "10.0.0.5, 192.0.2.1"}, False),
        # Proxies that omit the client address, or whose header conflicts with a client's.
        (proxy, {"X-Forwarded-Proto": "https"}, False),
        (proxy, {"X-Forwarded-For": "unknown, 10.9.9.9"}, False),
        (proxy, {"X-Forwarded-For": "10.0.0.5", "Forwarded": "for=192.0.2.1"}, False),
        # An untrusted proxy, and a web page in a browser.
        (application, {"X-Real-IP": "192.0.2.1"}, False),
        (application, {"Via": "1.1 proxy"}, False),
        (application, {"Origin": "http://evil.example"}, False),
    )
    with served(tmp_path, *args, "--set", "objects.hosts=127.0.0.1") as node:
        for client, headers, may in cases:
            before = get(node, "/x")
            status, _, text = request(node.edge, "PURGE", "/x", headers=headers, client=client)
            assert status == (200 if may else 403), (client, headers, text)
            assert (get(node, "/x") != before) == may
        assert b"`--set admin.purge_from=127.0.0.1`" in request(node.edge, "PURGE", "/x")[2]
        assert request(node.edge, "PUT", "/cache/a", b"a", client=application)[0] == 403
        assert request(node.admin, "POST", "/api/v1/purge", b"{}", client=application)[0] == 403
        file.write_text("")
        node.signal(signal.SIGHUP)
        wait_until(
            lambda: request(node.edge, "PURGE", "/x", client=application)[0] == 403, "a reload"
        )


@pytest.mark.slow
def test_the_method_purge_and_the_command_purge(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    with served(tmp_path, *words) as node:
        bearer = ("-H", f"Authorization: Bearer {TOKEN}", "-X", "PURGE")
        assert get(node, "/x") == "/x 1"
        status, _, body = curl(f"http://{node.edge}/x", *bearer)
        assert (status, json.loads(body)["objects"]) == (200, 1)
        assert get(node, "/x") == "/x 2"
        curl(
            f"http://{node.edge}/",
            *bearer,
            "-H",
            "NeuroCache-Purge: tag",
            "-H",
            "Cache-Tag: page-x",
        )
        assert get(node, "/x") == "/x 3"
        command = [sys.executable, "-m", "neuro.cli.main", "ctl", "purge", "--tag", "all-pages"]
        command += ["--timeout=60s"]
        command += ["--admin", str(node.admin), "--token-file", words[-1].partition("=")[2]]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
        assert done.stdout == "purge 3: 1 object purged\n"
        assert get(node, "/x") == "/x 4"

        def told() -> list[int]:
            return [line["sequence"] for line in node.log() if line["event"] == "purge"]

        wait_until(lambda: len(told()) >= 3, "a line for each purge")
        assert told() == [1, 2, 3]


def test_fetch_started_before_a_purge_is_not_served_after_it(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    with served(tmp_path, *words) as node:
        responses: list[str] = []
        early = threading.Thread(target=lambda: responses.append(get(node, "/held")))
        early.start()
        assert origin.held.wait(60)
        assert purge(node, tags=["page-held"])[0] == 200
        assert purge(node, urls=[f"http://{node.edge}/held"])[0] == 200
        # A request after the purge does not join the old fetch either.
        assert get(node, "/held") == "/held 2"
        origin.gate.set()
        early.join()
        assert responses in (["/held 1"], ["/held 2"])  # Its own response, or the one stored since.
        assert {get(node, "/held") for _ in range(20)} == {"/held 2"}


@pytest.mark.slow
def test_purges_survive_kill_9(origin: RecordingOrigin, words: list[str], tmp_path: Path) -> None:
    # The address is part of the keys, so it must be the same in both runs.
    words += ["--edge", f"127.0.0.1:{reserve_port()}"]
    with served(tmp_path, *words) as node:
        paths = [f"/p/{number}" for number in range(40)]
        for path in paths:
            get(node, path)
        assert purge(node, tags=[f"page-p-{number}" for number in range(0, 40, 2)])[0] == 200
        node.signal(signal.SIGKILL)
        node.wait()
    with served(tmp_path, *words) as node:
        wait_until(lambda: node.find("cache restored"), "the scan ends")
        found = {path: get(node, path) for path in paths}
        assert found == {
            path: f"{path} {1 if number % 2 else 2}" for number, path in enumerate(paths)
        }
        assert purge(node, all=True)[1]["sequence"] == 2


@pytest.mark.slow
def test_purges_resume_once_the_disk_has_space(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    with served(tmp_path, *words) as node:

        def is_ready() -> bool:
            status, document = node.get_json("/readyz")
            assert (status == 200) is (document["reasons"] == [])
            return status == 200

        def fill_disk(is_full: bool) -> None:
            """Prevent files from growing, as on a full disk."""
            limit = 64 if is_full else resource.RLIM_INFINITY
            resource.prlimit(node.process.worker_pid, resource.RLIMIT_FSIZE, (limit, -1))

        for _ in range(2):
            get(node, "/a")
            fill_disk(True)
            assert purge(node, tags=["all-pages"])[0] == 500
            assert node.get_json("/readyz")[1]["reasons"] == ["purges_failing"]
            fill_disk(False)
            assert purge(node, tags=["all-pages"])[0] == 200
            assert is_ready()
        assert origin.request_counts["/a"] == 2
        fill_disk(True)
        assert purge(node, tags=["all-pages"])[0] == 500
        fill_disk(False)
        wait_until(is_ready, "ready again without another purge")

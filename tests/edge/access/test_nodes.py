"""Forward authentication and the challenge on real nodes: clocks, clusters and a browser."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from playwright.async_api import expect

from neuro.edge.sites.compiler import FALLBACK_CLIENT_BURST
from tests.edge.access.configured_edge import write_config
from tests.support.node_process import ServedNode, request, running_origin, served, wait_until
from tests.support.proof_of_work import solve
from tests.support.recording_origin import RecordingOrigin
from tests.support.sharing import (
    make_sharing_cluster,
)
from tests.support.stepped_clock import clock, step
from tests.web.browser import find_accessibility_violations, open_browser

__all__ = ["clock"]


def get(
    node: ServedNode, path: str, cookie: str = "", client: str = ""
) -> tuple[int, dict[str, str], bytes]:
    headers = {"Host": "site.test"} | ({"Cookie": cookie} if cookie else {})
    return request(node.edge, "GET", path, headers=headers, client=client)


def test_waiting_admits_a_limited_rate_and_passes_expire(tmp_path: Path, clock: Path) -> None:
    rules = """challenge = [
      { path = ["/strict"], difficulty = 8, fallback = false }, { difficulty = 8, ttl = "1h" },
    ]"""
    with (
        running_origin() as origin,
        served(
            tmp_path, "--no-cluster", "--config", write_config(tmp_path, origin.url, rules)
        ) as node,
    ):
        puzzle = get(node, "/")[1]["set-cookie"].partition(";")[0]
        other = get(node, "/", client="127.0.0.2")[1]["set-cookie"].partition(";")[0]
        step(clock, wall_s=-600)
        assert [get(node, "/", cookie)[0] for cookie in (puzzle, solve(puzzle))] == [403, 200]
        step(clock, wall_s=10)
        assert get(node, "/", puzzle, client="127.0.0.2")[0] == 403
        assert get(node, "/strict", puzzle)[0] == 403
        assert {get(node, "/", puzzle)[0] for _ in range(FALLBACK_CLIENT_BURST)} == {200}
        wait_until(lambda: get(node, "/", puzzle)[0] == 403, "the client's limit")
        assert {get(node, "/", other, client="127.0.0.2")[0] for _ in range(20)} == {200}
        node.replace_worker()
        assert get(node, "/", solve(puzzle))[0] == 200
        step(clock, wall_s=3_601)
        assert [get(node, "/", cookie)[0] for cookie in (puzzle, solve(puzzle))] == [403, 403]


def test_every_node_accepts_a_pass_and_authorizes_its_own_clients(tmp_path: Path) -> None:
    with (
        running_origin(600) as origin,
        RecordingOrigin() as server,
        contextlib.ExitStack() as stack,
    ):
        server.default = lambda r: r.respond(
            b"", status=b"200 OK" if r.get(b"cookie") else b"401 No"
        )
        (file := tmp_path / "rules.toml").write_text(
            '[[site.challenge]]\npath = ["/search"]\ndifficulty = 8\n'
            f'[[site.forward_auth]]\npath = ["/shared/*"]\nurl = "{server.url}"\ncache = true\n'
        )
        cluster = stack.enter_context(make_sharing_cluster(tmp_path, origin, "--config", str(file)))
        cluster.start()
        cluster.wait_until_joined()
        nodes = list(cluster.nodes.values())

        def is_pass_shared() -> bool:
            cookie = solve(get(nodes[0], "/search")[1]["set-cookie"])
            return all(get(node, "/search", cookie)[0] == 200 for node in nodes)

        def is_served_by_peer() -> bool:
            path = f"/shared/{len(origin.requests)}"
            pairs = [(get(node, path), get(node, path, "user=a")) for node in nodes * 2]
            assert {(denied[0], allowed[0]) for denied, allowed in pairs} == {(401, 200)}
            assert len(server.take()) == 2 * len(pairs)
            return any("peer" in allowed[1]["cache-status"] for _, allowed in pairs)

        wait_until(is_pass_shared, "the nodes have the same keys")
        wait_until(is_served_by_peer, "a response from a peer")


@pytest.mark.slow
@pytest.mark.needs("chromium")
async def test_browser_solves_the_challenge_without_https_or_other_resources(
    tmp_path: Path,
) -> None:
    with running_origin() as origin:
        policy = """response_headers = [{ set.Content-Security-Policy = "default-src 'self'" }]"""
        file = write_config(tmp_path, origin.url, f"{policy}\n[[site.challenge]]")
        with served(tmp_path, "--no-cluster", "--config", file) as node:
            url = f"http://site.test:{node.edge.port}/caf%C3%A9?a=1"
            async with open_browser("--host-resolver-rules=MAP site.test 127.0.0.1") as browser:
                page, urls = await browser.new_page(), set[str]()
                page.on("request", lambda sent: urls.add(sent.url))
                await page.goto(f"{url}#part")
                await page.get_by_text("hello from the origin").wait_for(timeout=60_000)
                assert (page.url, urls) == (f"{url}#part", {url, f"{url}&neurocache_retry"})

                page = await browser.new_page()
                await page.add_init_script("Object.defineProperty(document, 'cookie', {value: ''})")
                await page.goto(url)
                await expect(page.get_by_role("status")).to_contain_text(
                    "needs cookies", timeout=60_000
                )
                assert await find_accessibility_violations(page) == []

"""A joining node copies the cluster's most popular objects from peers, never from the origin."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.constants import Outcome
from neuro.cli.main import main
from neuro.cluster.metadata.control_plane_interfaces import CacheEntry, hash_key
from neuro.edge.peers.cache_warming import KEYS_MAX, RecentHits, choose_keys
from neuro.engine.cache.key import variant_key
from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.ports import reserve_ports
from tests.support.recording_origin import RecordingOrigin, build_response

if TYPE_CHECKING:
    from pathlib import Path

FRESH = b"Cache-Control: max-age=600"


class Counts:
    """Fake of the parts of `Metadata` that counting and selection use."""

    def __init__(self, sizes: dict[bytes, int]) -> None:
        self._sizes = {hash_key(key): size for key, size in sizes.items()}
        self._counts = dict.fromkeys(self._sizes, 0)

    def count_access(self, key_hash: bytes, count: int) -> None:
        self._counts[key_hash] = self._counts.get(key_hash, 0) + count

    def find(self, key_hash: bytes) -> CacheEntry | None:
        size = self._sizes.get(key_hash)
        return (
            None
            if size is None
            else CacheEntry(key_hash, b"", size, (1,), 0, self._counts[key_hash])
        )


def make_block(*handles: int) -> bytes:
    return b"".join(bytes(40) + handle.to_bytes(8, "little") + bytes(16) for handle in handles)


def test_most_requested_objects_are_copied_first_while_they_fit() -> None:
    rare, often, large, gone = (b"http://a/%b" % name for name in (b"r", b"o", b"l", b"g"))
    variant = variant_key(often, 7, b"1:a1:b")
    assert variant is not None
    keys = [b"", rare, variant, large, gone, b"cache:/object", b"http://a/script#"]
    counts: Any = Counts(dict.fromkeys(keys[1:], 10) | {large: 95})
    del counts._sizes[hash_key(gone)]
    demand = RecentHits(keys.__getitem__, counts)
    demand.pick(make_block(0, 2, 2, 2, 3, 3, 4, 4, 4, 4, 5, 6, 1))
    demand.pick(make_block(2)[:54] + bytes((Outcome.MISS,)) + bytes(9))
    named = demand.list_keys()
    assert named == [rare, gone, large, variant]
    assert list(choose_keys(named, counts, 200)) == [often, large, rare]
    assert list(choose_keys(named, counts, 100)) == [often, rare]
    assert list(choose_keys(named, counts, 10)) == [often]


def test_a_node_names_a_bounded_number_of_keys() -> None:
    counts: Any = Counts({})
    demand = RecentHits(lambda handle: b"http://a/%d" % handle, counts)
    for handle in range(1, KEYS_MAX + 10):
        demand.pick(make_block(handle))
    assert len(demand.list_keys()) == KEYS_MAX


def get(node: ServedNode, path: str, **headers: str) -> str:
    headers |= {"Host": "a.test", "Accept-Encoding": "gzip, deflate, br, zstd"}
    return request(node.edge, "GET", path, headers=headers)[1]["cache-status"]


@pytest.mark.slow
def test_new_node_is_ready_once_it_has_the_popular_objects(tmp_path: Path) -> None:
    ports = reserve_ports(4)
    peers = f"1=127.0.0.1:{ports[0]}/{ports[1]}", f"2=127.0.0.1:{ports[2]}/{ports[3]}"
    pages = [f"/page/{number}" for number in range(20)] + ["/varies", "/large"]
    for name in "12":
        (tmp_path / name).mkdir()
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(RecordingOrigin())
        origin.default = lambda requested: requested.send(build_response(requested.target, FRESH))
        origin.responses[b"/varies"] = build_response(b"varies", FRESH, b"Vary: Accept-Encoding")
        origin.responses[b"/large"] = build_response(bytes(600_000), FRESH)
        args = ("--origin", origin.url, "--set", "prediction.enabled=false", "--peers")
        first = stack.enter_context(served(tmp_path / "1", *args, peers[0]))
        store = ("--endpoints", f"127.0.0.1:{ports[1]}", "--timeout=60s")
        addresses = [f"127.0.0.1:{port}" for port in ports[2:]]
        assert main(["ctl", "members", "add", "2", *addresses, *store]) == 0
        for path in [*pages, "/purged", "/reset?token=0123456789abcdef"] * 2:
            get(first, path)
        admin = ("--admin", str(first.admin), "--timeout=60s")
        assert main(["ctl", "purge", "http://a.test/purged", *admin]) == 0
        wait_until(
            lambda: first.get_json("/api/v1/status")[1]["shared"]["entries"] > len(pages),
            "that the cluster knows who holds them",
        )
        origin.take()

        joining = (*args, ",".join(peers), "--id", "2", "--join")
        second = stack.enter_context(served(tmp_path / "2", *joining))
        assert [path for path in pages if "; hit" not in get(second, path)] == []
        assert origin.take() == []
        wait_until(lambda: second.find("cache warming finished"), "a word of it")
        assert (second.find("cache warming finished") or {})["objects"] == len(pages)
        # Clients cannot get the list, whatever headers they send.
        for path in ("/a", "/b", "/c", "/d", "/e", "/popular-keys"):
            forged = {"NeuroCache-Peer": "control 1 0 0 http 0 192.0.2.1"}
            body = request(second.edge, "GET", path, headers=forged)[2]
            assert body == path.encode()

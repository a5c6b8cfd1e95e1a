"""A node without peers acknowledges a write only once no older version can survive a host crash."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from neuro.engine.http.headers import Headers
from neuro.features.objects.stored_objects import make_head
from neuro.native import Slab
from tests.engine.slab.crash_images import ARENA_BYTES, make_image
from tests.engine.slab.crash_oracle import NEVER, wait_until_attached
from tests.features.objects.memory_nodes import KEY, FaultyStore, StartCluster

OLD_BODY = b"o" * 200_000


class FileStore(FaultyStore):
    """A store in a file, which keeps a copy of that file from its last `make_durable`."""

    def __init__(self, path: Path) -> None:
        super().__init__(Slab(ARENA_BYTES, path=str(path)))
        wait_until_attached(self.slab)
        self.path = path
        self.synced_copy = b""

    async def make_durable(self) -> None:
        self.synced_copy = self.path.read_bytes()


def evict_upload(store: FileStore) -> None:
    """Store other objects until the upload is evicted. Unlike a deletion, that is not journaled."""
    head = make_head(Headers([(b"ETag", b'"sha256-' + b"A" * 43 + b'"')]), 1, NEVER)
    for number in range(1_000):
        key = b"cache:/cache/%d" % number
        fill = store.begin(key, head, len(OLD_BODY))
        fill.write(OLD_BODY)
        fill.publish().release()
        if (upload := store.find(KEY, touch=False)) is None:
            return
        upload.release()
    pytest.fail("the upload was not evicted")


def is_recovered(path: Path, image: bytearray) -> bool:
    """Whether a node that starts with this cache file has the upload."""
    path.write_bytes(image)
    with contextlib.closing(Slab(ARENA_BYTES, path=str(path))) as slab:
        assert wait_until_attached(slab)["previous"] == "crashed"
        found = slab.acquire(KEY)
        if found is not None:
            found.release()
        return found is not None


# This runs in real time, because the virtual clock does not wait for the threads of a cache file.
@pytest.mark.parametrize(("method", "status"), [(b"PUT", 201), (b"DELETE", 404)])
async def test_evicted_version_does_not_return_after_a_write_and_a_host_crash(
    start_cluster: StartCluster, tmp_path: Path, method: bytes, status: int
) -> None:
    cluster = await start_cluster(0)
    store = FileStore(tmp_path / "cache")
    cluster.stores[1] = store
    node = await cluster.start(1)
    await node.upload(OLD_BODY)
    old_copy = store.path.read_bytes()
    evict_upload(store)
    assert is_recovered(tmp_path / "before", make_image(old_copy, store.path.read_bytes()))

    assert (await node.request(method, body=b"new")).status == status
    assert not is_recovered(tmp_path / "after", make_image(old_copy, store.synced_copy))


@pytest.mark.virtual_time
@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
async def test_write_that_cannot_be_synced_is_not_acknowledged(
    start_cluster: StartCluster, method: bytes
) -> None:
    node = (await start_cluster(1))[1]
    await node.upload(b"old")
    node.store.sync_error = OSError("disk failure")
    response = await node.request(method, body=b"new")
    assert response.status == 500
    assert b"could not be written to disk" in response.body

"""Debian's container registry, with skopeo as the client."""

from __future__ import annotations

import gzip
import hashlib
import json
import random
import shutil
from typing import TYPE_CHECKING

import pytest

from tests.applications.harness import DEBIAN, PASSWORD, Site, is_hit

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow

REGISTRY = DEBIAN / "usr/bin/docker-registry"
STORAGE = "storage/docker/registry/v2"


def start(site: Site, **settings: object) -> None:
    storage = {"filesystem": {"rootdirectory": "storage"}, "delete": {"enabled": True}}
    common = {"version": "0.1", "log": {"level": "error"}, "storage": storage}
    http = {"addr": f"127.0.0.1:{site.port}"}
    site.write("registry.yml", json.dumps({**common, "http": http, **settings}))
    site.start(REGISTRY, "serve", "registry.yml")


def make_image(site: Site, name: str, layer_bytes: int) -> str:
    """Write an image in skopeo's `dir` format, and return the SHA-256 of its layer."""
    site.write(f"{name}/version", "Directory Transport Version: 1.1\n")

    def add_blob(kind: str, data: bytes) -> dict[str, object]:
        digest = hashlib.sha256(data).hexdigest()
        (site.folder / name / digest).write_bytes(data)
        media_type = f"application/vnd.oci.image.{kind}"
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": len(data)}

    layer = gzip.compress(random.Random(name).randbytes(layer_bytes), compresslevel=0)
    manifest = {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": add_blob("config.v1+json", json.dumps({"os": "linux", "author": name}).encode()),
        "layers": [add_blob("layer.v1.tar+gzip", layer)],
    }
    site.write(f"{name}/manifest.json", json.dumps(manifest))
    return hashlib.sha256(layer).hexdigest()


def skopeo(site: Site, *args: str) -> None:
    """Run skopeo. An argument `:TAG` stands for that tag of the repository behind the node."""
    named = [f"docker://{site.host}/team/app{arg}" if arg[0] == ":" else arg for arg in args]
    site.run(
        DEBIAN / "usr/bin/skopeo",
        *("--insecure-policy", "--tls-verify=false", *named),
        REGISTRY_AUTH_FILE=str(site.folder / "auth.json"),
        # Together, these keep skopeo's cache out of the host's directories, also for root.
        XDG_DATA_HOME=str(site.folder),
        _CONTAINERS_ROOTLESS_UID="1",
    )


def pull(site: Site, tag: str) -> list[str]:
    """Return the SHA-256 of each blob of an image. skopeo has verified them."""
    shutil.rmtree(site.folder / "pulled", ignore_errors=True)
    skopeo(site, "copy", tag, "dir:pulled")
    return [file.name for file in (site.folder / "pulled").iterdir()]


def find_blob(site: Site, digest: str) -> Path:
    return site.folder / STORAGE / f"blobs/sha256/{digest[:2]}/{digest}/data"


def read_tags(site: Site) -> dict[str, str]:
    """Return the layer of each tag, according to the registry's files."""
    layers = {}
    for tag in (site.folder / STORAGE / "repositories/team/app/_manifests/tags").iterdir():
        digest = (tag / "current/link").read_text().removeprefix("sha256:")
        (layer,) = json.loads(find_blob(site, digest).read_text())["layers"]
        layers[tag.name] = layer["digest"].removeprefix("sha256:")
    return layers


def test_layers_are_cached_and_tags_are_never_old(site: Site) -> None:
    start(site)
    first, second = make_image(site, "first", 20 << 20), make_image(site, "second", 1_000)
    skopeo(site, "copy", "dir:first", ":latest")
    assert read_tags(site) == {"latest": first}
    assert hashlib.sha256(find_blob(site, first).read_bytes()).hexdigest() == first
    assert first in pull(site, ":latest")
    find_blob(site, first).unlink()
    assert first in pull(site, ":latest"), "only the cache has the layer now"
    skopeo(site, "copy", "dir:first", ":latest")
    assert find_blob(site, first).exists(), "a push must not skip a layer that is only cached"

    skopeo(site, "copy", "dir:second", ":next")
    skopeo(site, "copy", ":next", ":latest")
    assert read_tags(site) == {"latest": second, "next": second}
    assert second in pull(site, ":latest")

    skopeo(site, "delete", ":latest")
    assert read_tags(site) == {}
    with pytest.raises(AssertionError, match="manifest unknown"):
        pull(site, ":next")

    blob = f"/v2/team/app/blobs/sha256:{second}"
    assert is_hit(site.fetch(blob))
    site.purge_by_hand()
    assert [is_hit(site.fetch(blob)) for _ in range(2)] == [False, True]
    assert site.fetch(blob, "DELETE").status_code == 202
    assert site.fetch(blob).status_code == 404


def test_private_image_needs_credentials_after_a_pull(site: Site) -> None:
    site.run(DEBIAN / "usr/bin/htpasswd", "-cbB", "users", "alice", PASSWORD)
    start(site, auth={"htpasswd": {"realm": "images", "path": "users"}})
    layer = make_image(site, "private", 1_000)
    skopeo(site, "login", "--tls-verify=false", "-u", "alice", "-p", PASSWORD, site.host)
    skopeo(site, "copy", "dir:private", ":latest")
    assert read_tags(site) == {"latest": layer}
    assert layer in pull(site, ":latest")

    for path in (f"blobs/sha256:{layer}", "manifests/latest"):
        for headers in ({}, {"authorization": "Basic YWxpY2U6d3Jvbmc="}, {"range": "bytes=0-9"}):
            responses = site.visit(f"/v2/team/app/{path}", **headers)
            assert {response.status_code for response in responses} == {401}

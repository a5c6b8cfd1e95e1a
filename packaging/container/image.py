"""`make image`: builds dist/neurocache-image_VERSION_ARCH.tar.gz for `docker load`.

No container engine or registry is needed: the image is two layer archives and two JSON documents.
base.sh builds the base layer.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import platform
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import BinaryIO, cast

import neuro

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
FROZEN = ROOT / "build" / "out" / "freeze" / "neurocache"
BASE = ROOT / "build" / "out" / "image" / "base.tar"
LEARNING = (ROOT / "build" / "out" / "ml-bundle" / "learning").resolve()
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
USER = 65532
"""A user ID that Debian does not assign, and that non-root images conventionally use."""
DATA = "var/lib/neurocache"
START = {
    "User": f"{USER}:{USER}",
    "Env": ["PATH=/usr/sbin:/usr/bin:/sbin:/bin", f"STATE_DIRECTORY=/{DATA}"],
    "Entrypoint": ["neurocache"],
    "Cmd": ["serve"],
    "Volumes": {f"/{DATA}": {}},
    "StopSignal": "SIGTERM",
    "Healthcheck": {"Test": ["CMD", "neurocache", "ctl", "health"]},
    "Labels": {
        "org.opencontainers.image.version": neuro.__version__,
        "org.opencontainers.image.licenses": "MIT",
    },
}


def build(base: Path, folder: Path, learning: Path, file: Path) -> None:
    """Write a reproducible image from the base layer, the frozen program and the ML bundle."""
    program = file.with_name(f"{file.name}.layer")
    partial = file.with_name(f"{file.name}.part")
    file.parent.mkdir(parents=True, exist_ok=True)
    try:
        with tarfile.open(program, "w", format=tarfile.GNU_FORMAT) as layer:
            _add_program(layer, folder, learning)
        with partial.open("wb") as raw, gzip.GzipFile("", "wb", 6, raw, 0) as packed:
            _write_archive(cast("BinaryIO", packed), [base, program])
        partial.replace(file)
    finally:
        program.unlink(missing_ok=True)
        partial.unlink(missing_ok=True)


def _add_program(layer: tarfile.TarFile, folder: Path, learning: Path) -> None:
    def set_owner(info: tarfile.TarInfo) -> tarfile.TarInfo:
        info.uid = info.gid = info.mtime = 0
        info.uname = info.gname = ""
        return info

    layer.add(folder, "usr/lib/neurocache", filter=set_owner)  # Entries are sorted by name.
    layer.add(learning, "usr/lib/neurocache/learning", filter=set_owner)
    link = tarfile.TarInfo("usr/bin/neurocache")
    link.type, link.linkname = tarfile.SYMTYPE, "../lib/neurocache/neurocache"
    data = tarfile.TarInfo(DATA)
    data.type, data.mode, data.uid, data.gid = tarfile.DIRTYPE, 0o700, USER, USER
    layer.addfile(link)
    layer.addfile(data)


def _write_archive(out: BinaryIO, layers: list[Path]) -> None:
    digests = []
    for layer in layers:
        with layer.open("rb") as content:
            digests.append(hashlib.file_digest(content, "sha256").hexdigest())
    config = json.dumps(
        {
            "architecture": ARCHITECTURES.get(platform.machine(), platform.machine()),
            "os": "linux",
            "created": "1970-01-01T00:00:00Z",
            "config": START,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in digests]},
        }
    ).encode()
    name = f"{hashlib.sha256(config).hexdigest()}.json"
    paths = [f"{digest}/layer.tar" for digest in digests]
    tags = [f"neurocache:{neuro.__version__}", "neurocache:latest"]
    manifest = json.dumps([{"Config": name, "RepoTags": tags, "Layers": paths}]).encode()
    with tarfile.open(fileobj=out, mode="w|", format=tarfile.GNU_FORMAT) as archive:
        for place, layer in zip(paths, layers, strict=True):
            info = tarfile.TarInfo(place)
            info.size = layer.stat().st_size
            with layer.open("rb") as content:
                archive.addfile(info, content)
        for document, text in ((name, config), ("manifest.json", manifest)):
            info = tarfile.TarInfo(document)
            info.size = len(text)
            archive.addfile(info, io.BytesIO(text))


def main() -> None:
    """Package the output of `make freeze`. The base layer is reused until `make clean`."""
    architecture = ARCHITECTURES.get(platform.machine(), platform.machine())
    file = ROOT / "dist" / f"neurocache-image_{neuro.__version__}_{architecture}.tar.gz"
    if not BASE.exists():
        print("image: a small Debian, which takes a minute", flush=True)
        subprocess.run([HERE / "base.sh", BASE], check=True)
    build(BASE, FROZEN, LEARNING, file)
    print(f"image: {file.relative_to(ROOT)} ({file.stat().st_size / 1e6:.0f} MB)")


if __name__ == "__main__":
    try:
        main()
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)

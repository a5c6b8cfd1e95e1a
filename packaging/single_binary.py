"""`make`: builds the single binary dist/neurocache from a static launcher and the frozen program.

The compressed archive and its trailer are appended to the launcher; zig/launcher/main.zig reads
them. With `--slim`, the result is dist/neurocache-slim, without torch, onnxruntime and numpy.
"""

from __future__ import annotations

import hashlib
import shutil
import struct
import subprocess
import sys
import tarfile
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import zstandard

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "build"))

import elf_files  # noqa: E402
import ml_bundle  # noqa: E402

import build_cache  # noqa: E402  (build/ is not a package)
import notices  # noqa: E402
import zig_build  # noqa: E402

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

FROZEN = zig_build.OUT / "freeze" / "neurocache"
FILE = ROOT / "dist" / "neurocache"
SLIM_FILE = ROOT / "dist" / "neurocache-slim"
PROGRAM = b"neurocache file1"
LEARNING = {"training": b"neurocache train", "inference": b"neurocache infer"}
"""Archive kinds in their order in the file, mirrored in zig/launcher/main.zig."""
TRAILER = struct.Struct("<Q32s16s")  # Trailer in zig/launcher/main.zig
LEVELS = {PROGRAM: 12} | dict.fromkeys(LEARNING.values(), 6)
"""zstd compression levels. Level 19 takes 10 times as long as 12 and saves only 6%. The ML bundle
is so large that even level 12 would add a minute to the build."""


def build_launcher() -> Path:
    """Compile the launcher unless it is up to date, and return its path. Exit on failure."""
    zig_build.run("launcher")
    return zig_build.OUT / "bin" / "launcher"


def pack(folder: Path, file: Path, launcher: Path, learning: Path | None = None) -> None:
    """Write the launcher and the archive of `folder` to `file`, reproducibly.

    Args:
        learning: A directory named `learning`. The archives of its parts are placed between the
            two. Its licenses go into the program's archive.
    """
    file.parent.mkdir(parents=True, exist_ok=True)
    partial = file.with_name(f"{file.name}.part")
    with partial.open("w+b") as out:
        out.write(launcher.read_bytes())
        licenses = []
        if learning is not None:
            with pack_ml_bundle(learning).open("rb") as part:
                shutil.copyfileobj(part, out, 1 << 20)
            licenses = [learning, learning / notices.FILE_NAME]
        write_part(folder, out, PROGRAM, licenses)
    partial.chmod(0o755)
    partial.replace(file)


def write_part(folder: Path, out: BinaryIO, kind: bytes, extra: Sequence[Path] = ()) -> None:
    """Append a compressed archive of `folder` to `out`, followed by its trailer.

    Args:
        extra: Another directory to add at the top level, followed by the files to take from it.
    """
    begin = out.tell()
    compressor = zstandard.ZstdCompressor(level=LEVELS[kind], write_checksum=True, threads=-1)
    with (
        compressor.stream_writer(out, closefd=False) as stream,
        tarfile.open(fileobj=stream, mode="w|", format=tarfile.USTAR_FORMAT) as archive,
    ):
        for path in _walk(folder):
            _add(archive, folder, path)
        for path in extra:
            _add(archive, extra[0].parent, path)
    size = out.tell() - begin
    out.seek(begin)
    digest = hashlib.file_digest(out, "sha256").hexdigest()  # type: ignore[call-overload]
    out.write(TRAILER.pack(size, digest[:32].encode(), kind))


def pack_ml_bundle(folder: Path) -> Path:
    """Return the archives of `folder` from the build cache. Its content must not change."""

    def fill(entry: Path) -> None:
        print("single binary: compressing torch, onnxruntime and numpy", flush=True)
        with (entry / "archive").open("w+b") as out:
            for part, kind in LEARNING.items():
                write_part(folder / part, out, kind)

    inputs = [bytes(folder), Path(__file__).read_bytes(), version("zstandard").encode()]
    return build_cache.get_entry("ml-archive", inputs, fill) / "archive"


def _walk(folder: Path) -> Iterator[Path]:
    for path in sorted(folder.iterdir()):
        yield path
        if path.is_dir() and not path.is_symlink():
            yield from _walk(path)


def _add(archive: tarfile.TarFile, folder: Path, path: Path) -> None:
    info = archive.gettarinfo(path, str(path.relative_to(folder)))
    info.uid = info.gid = info.mtime = 0
    info.uname = info.gname = ""
    if info.islnk():  # Store a hard link as a separate regular file.
        info.type, info.size = tarfile.REGTYPE, path.stat().st_size
    if info.isreg():
        with path.open("rb") as content:
            archive.addfile(info, content)
    else:
        archive.addfile(info)


def main(arguments: list[str]) -> int:
    """Pack the output of `make freeze`, with the ML bundle unless `--slim` is given."""
    file, learning = SLIM_FILE, None
    if arguments != ["--slim"]:
        file, learning = FILE, ml_bundle.collect()
    print("single binary: compiling the launcher", flush=True)
    launcher = build_launcher()
    elf_files.check_portable(launcher)
    print("single binary: compressing", flush=True)
    pack(FROZEN, file, launcher, learning)
    print(f"single binary: {file} ({file.stat().st_size / 1e6:.0f} MB)")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)

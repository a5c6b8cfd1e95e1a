"""`make`: builds the single binary dist/neurocache from a static launcher and the frozen program.

The compressed archive and its trailer are appended to the launcher; zig/launcher/main.zig reads
them. `python packaging/single_binary.py FOLDER FILE` packs any directory that contains a
`neurocache` program. `--full` adds torch, onnxruntime and numpy to the output of `make freeze`.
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

import ml_bundle  # noqa: E402

import zig_archive  # noqa: E402  (build/ is not a package)

if TYPE_CHECKING:
    from collections.abc import Iterator

WORK = zig_archive.OUT / "launcher"
SOURCES = ROOT / "zig" / "launcher"
FROZEN = zig_archive.OUT / "freeze" / "neurocache"
FILE = ROOT / "dist" / "neurocache"
FULL_FILE = ROOT / "dist" / "neurocache-full"
PROGRAM, LEARNING = b"neurocache file1", b"neurocache learn"
"""Archive kinds, mirrored in zig/launcher/main.zig."""
TRAILER = struct.Struct("<Q32s16s")  # Trailer in zig/launcher/main.zig
LEVEL = 12
"""zstd compression level. Level 19 takes 10 times as long and saves only 6%."""


def build_launcher() -> Path:
    """Compile the launcher with zstd built in, unless it is up to date, and return its path.

    The zstd sources come from the source distribution of `zstandard`, which nodes also use. The
    same version therefore compresses and decompresses, and no system library is needed.

    Raises:
        subprocess.CalledProcessError: A step failed and printed the reason.
    """
    WORK.mkdir(parents=True, exist_ok=True)
    launcher, stamp = WORK / "launcher", WORK / "stamp"
    state = hashlib.sha256(version("zstandard").encode() + version("ziglang").encode())
    for file in sorted(SOURCES.iterdir()):
        state.update(file.read_bytes())
    if launcher.exists() and stamp.exists() and stamp.read_text() == state.hexdigest():
        return launcher
    target = ("-target", zig_archive.zig_target())
    decoder = WORK / "zstd.o"
    if not decoder.exists():
        flags = ("-O2", "-g0", "-DNDEBUG", "-ffunction-sections", "-fdata-sections")
        source, made = str(_fetch_zstd() / "zstd.c"), str(decoder)
        zig_archive.run_zig("cc", *target, *flags, "-c", source, "-o", made)
    zig_archive.run_zig(
        *("build-exe", f"-femit-bin={launcher}", *target, "-lc", "-O", "safe", "-fstrip"),
        *("--gc-sections", str(decoder)),
        *zig_archive.translate_modules(SOURCES / "main.zig", WORK),
    )
    stamp.write_text(state.hexdigest())
    return launcher


def _fetch_zstd() -> Path:
    """Fetch the sources of the installed `zstandard` version, and return the location of zstd.c."""
    name = f"zstandard-{version('zstandard')}"
    folder = WORK / name / "zstd"
    if not folder.exists():
        pip = (sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check")
        only = ("--no-deps", "--no-build-isolation", "--no-binary=zstandard")
        wanted = name.replace("-", "==")
        subprocess.run([*pip, *only, f"--dest={WORK}", wanted], check=True)
        # The tarfile module of Debian 12's Python 3.11.2 has no extraction filters.
        subprocess.run(["tar", "--no-same-owner", "-xf", f"{name}.tar.gz"], cwd=WORK, check=True)
    return folder


def pack(folder: Path, file: Path, launcher: Path, learning: Path | None = None) -> None:
    """Write the launcher and the archive of `folder` to `file`, reproducibly.

    Args:
        learning: An optional ML bundle from `write_part`, which is placed between the two.
    """
    file.parent.mkdir(parents=True, exist_ok=True)
    partial = file.with_name(f"{file.name}.part")
    with partial.open("w+b") as out:
        out.write(launcher.read_bytes())
        if learning is not None:
            with learning.open("rb") as part:
                shutil.copyfileobj(part, out, 1 << 20)
        write_part(folder, out, PROGRAM)
    partial.chmod(0o755)
    partial.replace(file)


def write_part(folder: Path, out: BinaryIO, kind: bytes) -> None:
    """Append a compressed archive of `folder` to `out`, followed by its trailer."""
    begin = out.tell()
    compressor = zstandard.ZstdCompressor(level=LEVEL, write_checksum=True, threads=-1)
    with (
        compressor.stream_writer(out, closefd=False) as stream,
        tarfile.open(fileobj=stream, mode="w|", format=tarfile.USTAR_FORMAT) as archive,
    ):
        for path in _walk(folder):
            _add(archive, folder, path)
    size = out.tell() - begin
    out.seek(begin)
    digest = hashlib.file_digest(out, "sha256").hexdigest()  # type: ignore[arg-type]
    out.write(TRAILER.pack(size, digest[:32].encode(), kind))


def pack_ml_bundle() -> Path:
    """Pack the ML bundle and return its path. This takes a minute, so the result is cached."""
    part, stamp = WORK / "learning.part", WORK / "learning.stamp"
    state = ml_bundle.identify()
    if not (part.exists() and stamp.exists() and stamp.read_text() == state):
        print("single binary: adding torch, onnxruntime and numpy (several minutes)", flush=True)
        folder = ml_bundle.collect()
        with part.open("w+b") as out:
            write_part(folder, out, LEARNING)
        stamp.write_text(state)
    return part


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
    """Pack the output of `make freeze` or a given directory. `--full` adds the ML bundle."""
    is_full = arguments == ["--full"]
    folder, file = FROZEN, FULL_FILE if is_full else FILE
    if arguments and not is_full:
        folder, file = map(Path, arguments)
    print("single binary: compiling the launcher", flush=True)
    launcher = build_launcher()
    learning = pack_ml_bundle() if is_full else None
    print("single binary: compressing", flush=True)
    pack(folder, file, launcher, learning)
    print(f"single binary: {file} ({file.stat().st_size / 1e6:.0f} MB)")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)

"""Revisions of the cluster configuration: the TOML text plus the files that it references.

This module defines their serialization, the options that they may set, and their layout in a node's
data directory. Values are validated by `load`. A revision can reference only the files that it
contains, and those that the node's own file permits (`file_import`). Certificates, of which there
may be thousands, are read from the revision itself. The other files are written to the data
directory.
"""

from __future__ import annotations

import functools
import itertools
import shutil
import tomllib
import zlib
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgpack

from neuro.config.data_files import REVISION
from neuro.config.file_snapshot import BundledFiles, config_files
from neuro.config.option_declaration import get_file_use
from neuro.config.schema import OPTIONS
from neuro.config.sections.https import ACME, AUTO, OFF
from neuro.config.sites.schema import SITE_FILE_KEYS
from neuro.config.sites.site_loader import FILE_KEY_PATTERN, split_sites
from neuro.errors import ConfigError
from neuro.util import file_status

if TYPE_CHECKING:
    from collections.abc import Container, Iterator, Mapping

SHARED_SECTIONS: Final = ("site", "https", "zone", "origin", "cache", "policy")
CERTIFICATES_KEY: Final = "https.certificates"
TEXT_BYTES_MAX: Final = 16 << 20
"""Size limit of a configuration file, enough for 50,000 sites with a few rules each."""
FILES_BYTES_MAX: Final = 64 << 20
"""Size limit of all referenced files. A certificate with its chain and key takes 3 to 6 KiB."""
DIRECTORY_NAME: Final = "config"
"""Subdirectory of the data directory that holds the saved revision and its files."""
_FILES_NAME: Final = "files"
_MISSING_NAME: Final = "missing"
_LOCAL_OPTION: Final = "cache.object_bytes_max"  # Each node opens its slab with this value.
_NEEDS_PARSING: Final = ("certificates", "\\u", "\\U", "\\x", '"""', "'''")
"""Text that may reference a file without matching `FILE_KEY_PATTERN`. An escape can spell any key,
and a multi-line string can contain the line at which `split_sites` splits.
"""


def is_shared(path: str) -> bool:
    """Whether an option may be set cluster-wide, rather than only in a node's local settings.

    `path` is the option's dotted name, such as `origin.url`.
    """
    return path.partition(".")[0] in SHARED_SECTIONS and path != _LOCAL_OPTION


def _collect_file_keys() -> dict[str, bool]:
    uses = {f"site.{key}": use for key, use in SITE_FILE_KEYS.items()}
    shared = (each for each in OPTIONS if each.kind.is_path and is_shared(each.path))
    uses |= {each.path: get_file_use(each) for each in shared}
    for key in uses.keys() - {CERTIFICATES_KEY}:
        if not FILE_KEY_PATTERN.search(key.rpartition(".")[2]):
            raise TypeError(f"the key `{key}` must be named `file` or end in `_file`")
    return {key: use.is_secret for key, use in uses.items()}


FILE_KEYS: Final = _collect_file_keys()
"""Keys whose values are file paths, each mapped to whether the file contains a secret."""


@dataclass(frozen=True, slots=True)
class SharedText:
    """The text of a cluster configuration, with the local paths of the files that it references."""

    name: str
    """Name used in messages: `revision 17`, or the path of a file."""
    text: str = field(repr=False)
    directory: Path
    local_paths: Mapping[str, Path]
    """Local path of each referenced file."""
    number: int = 0
    digest: str = ""
    bundled: Mapping[str, BundledFiles] = field(default_factory=dict)
    """The referenced certificate files and directories, which have no local path."""

    def locate(self, named: Path) -> Path:
        """Return the path on this node of a file that the configuration references.

        A name without a local path gives a path below `directory` that does not exist.
        """
        return self.local_paths.get(str(named)) or self._make_placeholder(str(named))

    def attach_certificates(self, paths: tuple[Path, ...]) -> tuple[Path | BundledFiles, ...]:
        """Replace each result of `locate` that names bundled certificates with their content."""
        bundled = {self._make_placeholder(name): files for name, files in self.bundled.items()}
        return tuple(bundled.get(path, path) for path in paths)

    def _make_placeholder(self, named: str) -> Path:
        """Return a path that does not exist, and is different for each name."""
        return self.directory / _MISSING_NAME / hash_bytes(named.encode()) / _local_file_name(named)


@dataclass(frozen=True, slots=True)
class Revision:
    """One version of the cluster configuration: its TOML text and the referenced files.

    `files` maps each path, as written in the text, to its contents. The files of a referenced
    directory appear as `DIRECTORY/FILE`.
    """

    text: str = field(repr=False)
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)

    def to_bytes(self) -> bytes:
        """Serialize the revision with MessagePack and zlib. Similar sites compress well."""
        return zlib.compress(msgpack.packb([self.text, dict(sorted(self.files.items()))]))

    def to_patch(self, base: Revision) -> bytes:
        """Return the bytes that turn the output of `base.to_bytes` into this revision if appended.

        Both must have the same files. The patch lists ranges of the base's text, and new text.
        """
        old = split_sites(base.text)
        starts = dict(zip(old, itertools.accumulate(map(len, old), initial=0), strict=False))
        steps: list[str | list[int]] = []
        for piece in split_sites(self.text):
            if (start := starts.get(piece)) is None:
                steps.append(piece)
            elif steps and isinstance(last := steps[-1], list) and last[1] == start:
                last[1] += len(piece)
            else:
                steps.append([start, start + len(piece)])
        return zlib.compress(msgpack.packb(steps))

    @classmethod
    def from_bytes(cls, data: bytes) -> Revision:
        """Deserialize a revision from the output of `to_bytes`, which a patch may follow.

        Raises:
            ConfigError: The data is corrupt.
        """
        try:
            stream = zlib.decompressobj()
            content = stream.decompress(data)
            text, files, *_ = msgpack.unpackb(content if stream.eof else b"")
            if stream.unused_data:
                steps = msgpack.unpackb(zlib.decompress(stream.unused_data))
                text = "".join(s if isinstance(s, str) else text[slice(*s)] for s in steps)
            return cls(str(text), dict(files))
        except (ValueError, TypeError, zlib.error) as error:
            raise make_config_error(
                "cannot decode the revision: its data is corrupt; push it again"
            ) from error

    def files_under(self, name: str) -> dict[str, bytes]:
        """Return the contents of the file or directory `name` that is bundled with this revision.

        For a directory, the keys are the rest of each file's path after `name`. A single file has
        the key `""`. The result is empty if the revision does not contain `name`.
        """
        if name in self.files:
            return {"": self.files[name]}
        return {
            path.removeprefix(name): data
            for path, data in self.files.items()
            if path.startswith(f"{name}/") and ".." not in path.removeprefix(name).split("/")
        }

    def to_shared_text(
        self, data_dir: Path, name: str, number: int = 0, digest: str = ""
    ) -> SharedText:
        """Return this revision's text, with a path below `data_dir` for each referenced file.

        Nothing is written. Paths contain a hash of the contents, so a rule compares as changed
        exactly when its file has changed.

        Args:
            name: Name of the revision in messages, such as `revision 17`.
            number: The revision's number in the cluster's history.
        """
        root = data_dir / DIRECTORY_NAME / _FILES_NAME
        local_paths, bundled = {}, {}
        for named, keys in find_file_uses(self.text).items():
            if not (inside := self.files_under(named)):
                continue
            if keys == {CERTIFICATES_KEY}:
                files = {named + rest: data for rest, data in inside.items()}
                bundled[named] = BundledFiles(named, files)
            else:
                content_hash = hash_bytes(msgpack.packb(sorted(inside.items())))
                local_paths[named] = root / content_hash / _local_file_name(named)
        return SharedText(name, self.text, root, local_paths, number, digest, bundled)


def is_placeholder(file: Path) -> bool:
    """Whether a path stands for a file that a revision names, and neither contains nor may read."""
    return file.parts[-5:-2] == (DIRECTORY_NAME, _FILES_NAME, _MISSING_NAME)


def hash_bytes(data: bytes) -> str:
    """Return the 128-bit BLAKE2b digest of `data` as 32 hexadecimal digits."""
    return blake2b(data, digest_size=16).hexdigest()


def make_config_error(*errors: str) -> ConfigError:
    """Build a `ConfigError` from one or more error messages."""
    return ConfigError("; ".join(errors), faults=errors)


def _local_file_name(named: str) -> str:
    """Return the local file name, keeping the extension because it determines the content type."""
    return Path(named).name.lstrip(".") or "folder"


# -- Files that a configuration references.


def find_referenced_files(text: str) -> dict[str, bool]:
    """Return the file paths referenced in `text`, each mapped to whether it contains a secret.

    The result is empty if `text` is not valid TOML.
    """
    return {name: any(map(FILE_KEYS.get, keys)) for name, keys in find_file_uses(text).items()}


@functools.lru_cache(maxsize=3)  # The node's file, the active revision and the next one.
def find_file_uses(text: str) -> Mapping[str, set[str]]:
    """Return the file paths referenced in `text`, each with the keys that reference it."""
    naming = (
        piece
        for piece in split_sites(text)
        if FILE_KEY_PATTERN.search(piece) or any(each in piece for each in _NEEDS_PARSING)
    )
    try:
        documents = [tomllib.loads(piece) for piece in naming]
    except tomllib.TOMLDecodeError:
        try:
            documents = [tomllib.loads(text)]
        except tomllib.TOMLDecodeError:
            return {}
    found: dict[str, set[str]] = {}
    for key in FILE_KEYS:
        for value in _find_values(documents, key.split(".")):
            if key == CERTIFICATES_KEY:
                names = [] if value in (ACME, AUTO, OFF) else map(str.strip, value.split(","))
            else:
                names = [value]
            for name in map(str, map(Path, names)):
                found.setdefault(name, set()).add(key)
    return found


def _find_values(item: Any, path: list[str]) -> Iterator[str]:
    if isinstance(item, list):
        for each in item:
            yield from _find_values(each, path)
    elif path and isinstance(item, dict):
        yield from _find_values(item.get(path[0]), path[1:])
    elif not path and isinstance(item, str) and item and "\0" not in item:
        yield item


def read_text(file: Path) -> str:
    """Return the text of a configuration file.

    Raises:
        ConfigError: The file is unreadable, too large or not valid UTF-8.
    """
    try:
        data = config_files.read(file, TEXT_BYTES_MAX + 1)
        if len(data) > TEXT_BYTES_MAX:
            raise make_config_error(f"the file exceeds the limit of {TEXT_BYTES_MAX >> 20} MiB")
        return data.decode("utf-8")
    except OSError as error:
        raise make_config_error(f"cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise make_config_error(f"invalid UTF-8 at byte {error.start}") from error


def gather_files(text: str, directory: Path) -> Revision:
    """Build a revision from `text` and those referenced files that exist on this host.

    Relative paths are resolved from `directory`.

    Raises:
        ConfigError: A file is unreadable, or the files exceed `FILES_BYTES_MAX` in total.
    """
    files: dict[str, bytes] = {}
    remaining_bytes = FILES_BYTES_MAX
    for name in find_referenced_files(text):
        found = read_referenced(name, directory, remaining_bytes)
        files |= found
        remaining_bytes -= sum(map(len, found.values()))
    return Revision(text, files)


def read_referenced(name: str, directory: Path, bytes_max: int) -> dict[str, bytes]:
    """Return the entries of `Revision.files` for one file or directory; none if it is missing.

    Raises:
        ConfigError: A file is unreadable, or the content exceeds `bytes_max`.
    """
    path, files = directory / Path(name).expanduser(), {}
    try:
        for file in _list_files(path):
            with file.open("rb") as stream:
                data = stream.read(bytes_max + 1)
            if (bytes_max := bytes_max - len(data)) < 0:
                raise make_config_error(
                    f"`{name}` takes the referenced files above the total limit of "
                    f"{FILES_BYTES_MAX >> 20} MiB; reference fewer or smaller files"
                )
            files[name if file == path else f"{name}/{file.relative_to(path)}"] = data
    except OSError as error:
        raise make_config_error(f"`{error.filename}` cannot be read: {error.strerror}") from error
    return files


def complete_files(
    text: str, files: Mapping[str, bytes], stable: Revision, optional: Container[str] = ()
) -> Revision:
    """Build a configuration revision from TOML `text` and the files that the text references.

    Args:
        files: The contents of the attached files, by the path that is written in `text`.
        stable: The active revision, which supplies any referenced file that is not in `files`.
        optional: Names that may be in neither, because nodes read them from their hosts.

    Raises:
        ConfigError: A referenced file is in neither, or a secret from `stable` would be reused for
            another setting, such as an error page.
    """
    given, found = Revision(text, files), dict[str, bytes]()
    allowed: dict[str, set[str]] = {}
    for name, keys in find_file_uses(stable.text).items() if stable.files else ():
        if any(map(FILE_KEYS.get, keys)):
            for rest in stable.files_under(name):
                allowed.setdefault(name + rest, set()).update(keys)
    for name, keys in find_file_uses(text).items():
        if not (inside := given.files_under(name)):
            if not (inside := stable.files_under(name)) and name not in optional:
                raise make_config_error(
                    f"file not found: `{name}`; push from a host that has this file"
                )
            if any(keys - allowed.get(name + rest, keys) for rest in inside):
                raise make_config_error(
                    f"`{name}` contains a secret and cannot be reused for another setting; use a "
                    "different file"
                )
        found |= {name + rest: data for rest, data in inside.items()}
    return Revision(text, found)


def _list_files(path: Path) -> list[Path]:
    """List `path` itself or, for a directory of certificates, its files up to two levels deep."""
    found = [path]
    if file_status.is_dir(path):
        found = sorted((*path.glob("*"), *path.glob("*/*")), key=str)
    return [file for file in found if file_status.is_file(file)]


# -- The last stable revision, saved on the node's disk. The node starts with it even if the cluster
# is unreachable.


class SavedRevision(NamedTuple):
    """The active revision, as a node saves it for its next start."""

    number: int
    changed_ms: int
    """Orders revisions across logs. It is 0 if the node had no peers, so that the revision never
    replaces that of a cluster which the node joins.
    """
    packed: bytes
    """The serialized revision."""

    def to_bytes(self) -> bytes:
        """Encode the file: a line with the two numbers, and then `packed`."""
        return b"%d %d\n%b" % self

    @classmethod
    def from_bytes(cls, content: bytes) -> SavedRevision:
        """Split the file, without checking `packed`. Raises `ValueError`."""
        line, _, packed = content.partition(b"\n")
        number, changed_ms = map(int, line.split())
        return cls(number, changed_ms, packed)

    def save(self, data_dir: Path) -> None:
        """Durably replace the saved revision, after setting a damaged one aside. This blocks.

        Raises:
            OSError: The file cannot be written.
        """
        file = REVISION.locate(data_dir)
        REVISION.load(file, lambda content: Revision.from_bytes(self.from_bytes(content).packed))
        REVISION.write(file, self.to_bytes())


def read_saved_revision(data_dir: Path) -> SavedRevision | None:
    """Return the revision that is saved on disk, or None if it is unreadable."""
    try:
        return REVISION.read(REVISION.locate(data_dir), SavedRevision.from_bytes)
    except OSError, ValueError:
        return None


def load_saved_revision(data_dir: Path) -> SharedText | None:
    """Load the revision that is saved in `data_dir`.

    Return None if it is missing, corrupt or lacks a file; the cluster has another copy.
    """
    if (saved := read_saved_revision(data_dir)) is None:
        return None
    number, _, packed = saved
    try:
        revision = Revision.from_bytes(packed)
    except ConfigError:
        return None
    shared = revision.to_shared_text(data_dir, f"revision {number}", number, hash_bytes(packed))
    return shared if all(file_status.exists(path) for path in shared.local_paths.values()) else None


def remove_other_files(data_dir: Path, used: SharedText) -> None:
    """Delete the files of all revisions except `used`, because they may contain private keys."""
    in_use = {path.parent for path in used.local_paths.values()}
    for directory in (data_dir / DIRECTORY_NAME / _FILES_NAME).glob("*"):
        if directory not in in_use:
            shutil.rmtree(directory, ignore_errors=True)

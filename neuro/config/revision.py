"""A revision: the configuration for all nodes of a group, with the files that it names.

Owns its bytes, which keys are for all, and its place below a node's data directory. Never judges a
value. A revision leads to no file of the node that runs it but those that it has brought along.
"""

from __future__ import annotations

import re
import shutil
import tomllib
import zlib
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgpack

from neuro.config.sections.https import ACME, AUTO, OFF
from neuro.config.sites.site_loader import NAMES_FILE, split_sites
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

SHARED_SECTIONS: Final = ("site", "https", "zone", "origin", "cache", "policy")
FILE_KEYS: Final = {
    "site.tls_ca_file": False,
    "site.error_page.file": False,
    "site.signed.key.file": True,
    "site.access.password_file": True,
    "https.certificates": True,
    "https.acme_ca_file": False,
    "https.acme_eab_file": True,
    "https.client_ca_file": False,
    "origin.tls_ca_file": False,
    "policy.weights_file": False,
    "policy.adviser_file": False,  # Deprecated name in stored revisions. dialect: ok
}
"""Those that name files, and whether these hold secrets."""
TEXT_BYTES_MAX: Final = 16 << 20
"""Fifty thousand sites with some rules each."""
FILES_BYTES_MAX: Final = 8 << 20
DIRECTORY_NAME: Final = "config"
"""Below the data directory."""
KEPT_NAME: Final = "revision"
_FILES_NAME: Final = "files"
_OWN_OPTION: Final = "cache.object_bytes_max"  # the slab of each node is opened with it
_CERTIFICATES: Final = re.compile("certificates")


def is_shared(path: str) -> bool:
    """Whether an option may stand in a revision."""
    return path.partition(".")[0] in SHARED_SECTIONS and path != _OWN_OPTION


@dataclass(frozen=True, slots=True)
class SharedText:
    """The shared sections as a node reads them."""

    name: str
    """For people: `revision 17`, or a file."""
    text: str = field(repr=False)
    directory: Path
    places: Mapping[str, Path] | None = None
    """Where each file is that it names; None: it is a file itself, and they lie where it says."""
    number: int = 0
    digest: str = ""

    def locate(self, named: Path) -> Path:
        """The file that is meant on this node."""
        if self.places is None:
            return (self.directory / named.expanduser()).absolute()
        return self.places.get(str(named), self.directory / "missing" / named.name)


@dataclass(frozen=True, slots=True)
class Revision:
    """`files` has each by the name that the text gives it; those of a folder below the folder's."""

    text: str = field(repr=False)
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)

    def to_bytes(self) -> bytes:
        """Packed: sites are much alike."""
        return zlib.compress(msgpack.packb([self.text, dict(sorted(self.files.items()))]))

    @classmethod
    def from_bytes(cls, data: bytes) -> Revision:
        """What `to_bytes` gave.

        Raises:
            ConfigError: it is not that.
        """
        try:
            text, files, *_ = msgpack.unpackb(zlib.decompress(data))
            return cls(str(text), dict(files))
        except (ValueError, TypeError, zlib.error) as error:
            raise refuse(
                "cannot decode the revision: its data is corrupt; push it again"
            ) from error

    def find_inside(self, name: str) -> dict[str, bytes]:
        """What it has of a file or folder, by what follows the name."""
        if name in self.files:
            return {"": self.files[name]}
        return {
            path.removeprefix(name): data
            for path, data in self.files.items()
            if path.startswith(f"{name}/") and ".." not in path.removeprefix(name).split("/")
        }

    def place(self, data_dir: Path, name: str, number: int = 0, digest: str = "") -> SharedText:
        """As a node reads it. A file lies under the hash of its content, so that a rule is another
        one exactly when its file is."""
        root = data_dir / DIRECTORY_NAME / _FILES_NAME
        places = {
            named: root / name_bytes(msgpack.packb(sorted(inside.items()))) / _name_place(named)
            for named in find_named_files(self.text)
            if (inside := self.find_inside(named))
        }
        return SharedText(name, self.text, root, places, number, digest)


def name_bytes(data: bytes) -> str:
    """32 letters that no other bytes have."""
    return blake2b(data, digest_size=16).hexdigest()


def refuse(*faults: str) -> ConfigError:
    """The error with these faults."""
    return ConfigError("; ".join(faults), faults=faults)


def _name_place(named: str) -> str:
    """With its ending, which says what is in it."""
    return Path(named).name.lstrip(".") or "folder"


# -- The files that a text names.


def find_named_files(text: str) -> dict[str, bool]:
    """Each name, and whether a secret is behind it; none where the text is no TOML."""
    return {name: any(map(FILE_KEYS.get, keys)) for name, keys in _find_uses(text).items()}


def _find_uses(text: str) -> dict[str, set[str]]:
    """Each name, with the keys that give it."""
    naming = (
        piece
        for piece in split_sites(text)
        if NAMES_FILE.search(piece) or _CERTIFICATES.search(piece)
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
            if key == "https.certificates":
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
    """Of a configuration.

    Raises:
        ConfigError: it cannot be read.
    """
    try:
        with file.open("rb") as stream:
            data = stream.read(TEXT_BYTES_MAX + 1)
        if len(data) > TEXT_BYTES_MAX:
            raise refuse(f"the file exceeds the limit of {TEXT_BYTES_MAX >> 20} MiB")
        return data.decode("utf-8")
    except OSError as error:
        raise refuse(f"cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise refuse(f"invalid UTF-8 at byte {error.start}") from error


def gather_files(text: str, directory: Path) -> Revision:
    """A text with those of its files that are on this machine.

    Raises:
        ConfigError: one of them cannot be read, or they are too much.
    """
    files: dict[str, bytes] = {}
    room = FILES_BYTES_MAX
    for name in find_named_files(text):
        path = directory / Path(name).expanduser()
        try:
            for file in _list_files(path):
                with file.open("rb") as stream:
                    data = stream.read(room + 1)
                if (room := room - len(data)) < 0:
                    limit = f"{FILES_BYTES_MAX >> 20} MiB"
                    raise refuse(
                        f"`{name}` takes the referenced files above the total limit of {limit}; "
                        "reference fewer or smaller files"
                    )
                files[name if file == path else f"{name}/{file.relative_to(path)}"] = data
        except OSError as error:
            raise refuse(f"`{error.filename}` cannot be read: {error.strerror}") from error
    return Revision(text, files)


def complete_files(text: str, files: Mapping[str, bytes], stable: Revision) -> Revision:
    """With the files that it names; those that the operator has not at hand stay as they are.

    Raises:
        ConfigError: one is nowhere, or a secret would get another use: as an error page, say.
    """
    given, found = Revision(text, files), dict[str, bytes]()
    allowed: dict[str, set[str]] = {}
    for name, keys in _find_uses(stable.text).items() if stable.files else ():
        if any(map(FILE_KEYS.get, keys)):
            for rest in stable.find_inside(name):
                allowed.setdefault(name + rest, set()).update(keys)
    for name, keys in _find_uses(text).items():
        if not (inside := given.find_inside(name)):
            if not (inside := stable.find_inside(name)):
                raise refuse(f"file not found: `{name}`; push from a host that has this file")
            if any(keys - allowed.get(name + rest, keys) for rest in inside):
                raise refuse(
                    f"`{name}` contains a secret and cannot be reused for another setting; use a "
                    "different file"
                )
        found |= {name + rest: data for rest, data in inside.items()}
    return Revision(text, found)


def _list_files(path: Path) -> list[Path]:
    """A folder holds certificates, and folders with them."""
    found = sorted((*path.glob("*"), *path.glob("*/*"))) if path.is_dir() else [path]
    return [file for file in found if file.is_file()]


# -- The revision that a node has last run for good, on its disk: it starts with that one, whether
# or not its group is there.


def pack_kept(number: int, packed: bytes) -> bytes:
    """The file `KEPT_NAME`."""
    return b"%d\n%b" % (number, packed)


def read_kept(data_dir: Path) -> tuple[int, bytes] | None:
    """Its number and bytes; None where there is none to be read."""
    try:
        number, _, packed = (data_dir / DIRECTORY_NAME / KEPT_NAME).read_bytes().partition(b"\n")
        return int(number), packed
    except (OSError, ValueError):
        return None


def load_kept(data_dir: Path) -> SharedText | None:
    """As a node reads it; None also where it is damaged, for the group has it too."""
    if (kept := read_kept(data_dir)) is None:
        return None
    number, packed = kept
    try:
        revision = Revision.from_bytes(packed)
    except ConfigError:
        return None
    shared = revision.place(data_dir, f"revision {number}", number, name_bytes(packed))
    return shared if all(place.exists() for place in (shared.places or {}).values()) else None


def remove_other_files(data_dir: Path, used: SharedText) -> None:
    """Of revisions that are over: among them are keys."""
    kept = {place.parent for place in (used.places or {}).values()}
    for folder in (data_dir / DIRECTORY_NAME / _FILES_NAME).glob("*"):
        if folder not in kept:
            shutil.rmtree(folder, ignore_errors=True)

"""Digests of the files that a configuration names, so that a reload notices a replaced file."""

from __future__ import annotations

import functools
import hashlib
import ssl
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.config.site_dependencies import CA_FILE_BYTES_MAX, check_ca_file
from neuro.config.sites.schema import SITE_FILE_KEYS
from neuro.errors import ConfigError
from neuro.util import file_status

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from neuro.config import Config, LoadedConfig

_NOT_COMPARED: Final = (
    # Written by the node, or read only once by design.
    *("node.data_dir", "log.access_file"),
    # Watched: the node applies a new file without a reload.
    *("cluster.tls_", "etcd.tls_certificate_file", "etcd.tls_key_file"),
    *("node.geo_file", "node.asn_file"),
)
_SITE_KEYS: Final = [key for key, use in SITE_FILE_KEYS.items() if use.read_by != "watcher"]

FileDigests = dict[str, tuple[Path, bytes]]
"""Path and content digest by setting."""
CaDigests = dict[Path | None, bytes]
"""Content digest by CA file; the key None stands for the system's trust store."""


def digest_named_files(loaded: LoadedConfig) -> FileDigests:
    """Return the path and SHA-256 of each file that the configuration references, by setting."""
    digest = functools.cache(_digest_file)  # Thousands of sites may share one file.
    return {setting: (file, digest(file)) for setting, file in _list_files(loaded)}


def find_replaced_files(old: FileDigests, new: FileDigests) -> Iterator[tuple[str, str, str]]:
    """Yield a reload report row for each configured file whose content changed but path did not.

    A row is (setting name, file path, file path followed by "(new content)").
    """
    for setting, (file, digest) in new.items():
        if setting in old and old[setting][0] == file and digest not in (old[setting][1], b""):
            yield setting, str(file), f"{file} (new content)"


def digest_origin_cas(config: Config, previous: Mapping[Path | None, bytes]) -> CaDigests:
    """Return a digest of each CA file that verifies origin certificates, to detect changes.

    The result is keyed by path, with None for the system's trust store.

    Args:
        previous: The result for the active configuration. A file that has become unusable keeps
            its digest, so that its origins keep the certificates that they have loaded.
    """
    digests = CaDigests()
    for file in {each.tls_ca_file for site in config.sites for each in site.origin_sets}:
        digests[file] = _digest_system_store() if file is None else _digest_file(file)
        if file is not None and previous.get(file, digests[file]) != digests[file]:
            try:
                check_ca_file(file)
            except ConfigError, OSError:
                digests[file] = previous[file]
    return digests


def _list_files(loaded: LoadedConfig) -> Iterator[tuple[str, Path]]:
    for item in loaded.values:
        if isinstance(item.value, Path) and not item.option.path.startswith(_NOT_COMPARED):
            yield item.option.path, item.value
    for site in loaded.config.sites:
        for key, setting, file in site.files:
            if key in _SITE_KEYS:
                yield f"site.{site.title}.{setting}", file


def _digest_file(file: Path) -> bytes:
    """Return the SHA-256 of a file, or b"" if it is unreadable, too large or not a regular file."""
    try:
        # Reading a pipe would consume the secret in it.
        if not file_status.is_file(file) or file.stat().st_size > CA_FILE_BYTES_MAX:
            return b""
        with file.open("rb") as stream:
            return hashlib.file_digest(stream, "sha256").digest()
    except OSError:
        return b""


def _digest_system_store() -> bytes:
    paths = ssl.get_default_verify_paths()
    digest = _digest_file(Path(paths.cafile)) if paths.cafile else b""
    # Adding or removing a certificate changes the modification time of the directory.
    return digest + (b"%d" % Path(paths.capath).stat().st_mtime_ns if paths.capath else b"")

"""File with the results of parsing PEM blocks, so that a start does not parse them again.

The file is only a cache. It is ignored if it is damaged or was written by another version, and a
failure to write it only slows down the next start. It contains no private keys.
"""

from __future__ import annotations

import contextlib
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

import msgpack

import neuro
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = "certificate-index"
"""Name of the file in the data directory."""
_FORMAT_VERSION: Final = 2
_CHECKSUM_BYTES: Final = 16

Rows = dict[bytes, tuple[Any, ...]]
"""The attributes of a certificate or key, by the digest of its PEM block."""


def read_index(file: Path) -> Rows:
    """Return the rows of an index file, or none if it is unusable. A row may be malformed."""
    try:
        data = file.read_bytes()
    except OSError:
        return {}
    checksum, packed = data[:_CHECKSUM_BYTES], data[_CHECKSUM_BYTES:]
    if checksum != _compute_checksum(packed):
        return {}
    try:
        rows = msgpack.unpackb(packed, use_list=False, timestamp=3)  # 3 selects `datetime`.
    except ValueError, TypeError, OverflowError, msgpack.UnpackException:
        return {}
    return rows if isinstance(rows, dict) else {}


def write_index(file: Path, rows: Rows) -> None:
    """Replace an index file, if the disk allows it."""
    packed = msgpack.packb(rows, datetime=True)
    with contextlib.suppress(OSError):
        replace_file(file, _compute_checksum(packed) + packed)


def _compute_checksum(packed: bytes) -> bytes:
    versions = f"{neuro.__version__} {_FORMAT_VERSION} ".encode()
    return blake2b(versions + packed, digest_size=_CHECKSUM_BYTES).digest()

"""Updates the pins in sources.toml.

A new checksum is taken only from the archive's publisher, never from a Debian mirror.

Usage: `python build/update_sources.py [NAME [RELEASE]]`. The defaults are all libraries and their
latest releases.
"""

from __future__ import annotations

import argparse
import dataclasses
import hashlib
import io
import re
import sys
import tempfile
import urllib.request
from pathlib import Path

import source_archive
import sources


def find_latest_release(pin: sources.Pin) -> str:
    """Return the newest release that is not a pre-release. Raises OSError on failure."""
    if not pin.python_package:
        url = f"{pin.repository}/releases/latest"
        with urllib.request.urlopen(url, timeout=sources.UPSTREAM_TIMEOUT_S) as response:
            return str(response.url.rpartition("/tag/v")[2])
    files = sources.read_package_index(pin.python_package).decode()
    pattern = r"([\d.]+)".join(map(re.escape, pin.archive.split("{release}")))
    releases = re.findall(f"^{pattern}$", files, re.MULTILINE)
    return str(max(releases, key=sources.parse_version, default=pin.release))


def update(pin: sources.Pin, release: str) -> None:
    """Pin a library to `release`, and keep the rest of the file. Raises OSError on failure."""
    if release == pin.release:
        print(f"{pin.name}: {pin.file_name} is already pinned")
        return
    updated = dataclasses.replace(pin, release=release)
    content = sources.download_unverified(updated)
    with tempfile.TemporaryDirectory() as directory:
        source_archive.unpack(io.BytesIO(content), Path(directory), pin.subdirectory)
        version = sources.read_version(pin, Path(directory))
    values = {"version": version, "release": release, "sha256": hashlib.sha256(content).hexdigest()}
    before, heading, rest = sources.LOCK.read_text().partition(f"[{pin.name}]\n")
    for key, value in values.items():
        rest = re.sub(f'^{key} = ".*"', f'{key} = "{value}"', rest, count=1, flags=re.MULTILINE)
    sources.LOCK.write_text(before + heading + rest)
    print(f"{pin.name}: updated from {pin.version} to {version} ({updated.file_name})")


def main(arguments: list[str]) -> int:
    """Update the selected libraries. Return 1 if any of them failed, otherwise 0."""
    pins = sources.read_lock()
    parser = argparse.ArgumentParser(description="Update the pins in build/sources.toml")
    parser.add_argument("name", nargs="?", choices=pins, help="default: all libraries")
    parser.add_argument("release", nargs="?", help="default: the latest release")
    options, status = parser.parse_args(arguments), 0
    for pin in [pins[options.name]] if options.name else pins.values():
        try:
            update(pin, options.release or find_latest_release(pin))
        except OSError as error:
            print(f"cannot update {pin.name} from {pin.publisher}: {error}", file=sys.stderr)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

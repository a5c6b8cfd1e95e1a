"""`make release`: collects the built artifacts, release notes and checksums in dist/release.

NEUROCACHE_RELEASES is the base URL of the releases. It is written into the install script.
"""

from __future__ import annotations

import hashlib
import os
import platform
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "build"), str(ROOT / "packaging")]

import inventory  # noqa: E402
import ml_bundle  # noqa: E402
import sbom  # noqa: E402

import neuro  # noqa: E402
import notices  # noqa: E402

DIST = ROOT / "dist"
RELEASE = DIST / "release"
FROZEN = ROOT / "build" / "out" / "freeze" / "neurocache"
SUMS = "SHA256SUMS"


def read_notes(changelog: str, version: str) -> str:
    """Return the changelog's section for `version`.

    Raises:
        ValueError: The changelog has no entry for this version.
    """
    found = re.search(
        rf"^## {re.escape(version)}\b[^\n]*\n(.*?)(?=^## |\Z)", changelog, re.MULTILINE | re.DOTALL
    )
    if found is None or not found[1].strip():
        raise ValueError(f"CHANGELOG.md says nothing of {version}")
    return found[1].strip() + "\n"


def format_install_command(releases: str, version: str) -> str:
    """Return the install command that opens the release notes; empty if `releases` is not set."""
    line = f"curl -fsSL {releases}/download/v{version}/install.sh | sh -s -- --version {version}"
    return f"```sh\n{line}\n```\n\n" if releases else ""


def write_sums(folder: Path) -> None:
    """Write the checksums of all files in `folder`, in the format of `sha256sum --check`."""
    lines = []
    for file in sorted(folder.iterdir()):
        if file.name != SUMS:
            with file.open("rb") as content:
                lines.append(f"{hashlib.file_digest(content, 'sha256').hexdigest()}  {file.name}\n")
    (folder / SUMS).write_text("".join(lines))


def check_pinned(components: list[notices.Component]) -> None:
    """Raise ValueError if a component did not come from a lock."""
    origins = ((each["name"], each.get("origin", "pinned")) for each in components)
    if unpinned := [f"{name} ({origin})" for name, origin in origins if origin != "pinned"]:
        raise ValueError(
            f"these components are not pinned: {', '.join(unpinned)}\n"
            "Build with micromamba, and from the archives in build/sources.toml"
        )


def collect(folder: Path) -> None:
    """Copy the release files for this version and CPU architecture into an empty directory."""
    shutil.rmtree(folder, ignore_errors=True)
    check_pinned(inventory.read(FROZEN))
    folder.mkdir(parents=True)
    notes = read_notes((ROOT / "CHANGELOG.md").read_text(), neuro.__version__)
    releases = os.environ.get("NEUROCACHE_RELEASES", "")
    (folder / "NOTES.md").write_text(format_install_command(releases, neuro.__version__) + notes)
    for program, parts in (
        ("neurocache", (FROZEN, ml_bundle.FOLDER)),
        ("neurocache-slim", (FROZEN,)),
    ):
        name = f"{program}-linux-{platform.machine()}"
        shutil.copy2(DIST / program, folder / name)
        sbom.write(folder / name, has_ml_bundle=ml_bundle.FOLDER in parts)
        texts = ((part / notices.FILE_NAME).read_bytes() for part in parts)
        (folder / f"{name}.notices.txt").write_bytes(b"\n".join(texts))
    for made in DIST.glob(f"neurocache*_{neuro.__version__}_*"):
        shutil.copy2(made, folder)
    script = (ROOT / "packaging" / "release" / "install.sh").read_text()
    (folder / "install.sh").write_text(script.replace("@RELEASES@", releases))
    (folder / "install.sh").chmod(0o755)
    write_sums(folder)


if __name__ == "__main__":
    try:
        collect(RELEASE)
    except (OSError, ValueError) as error:
        sys.exit(f"release: {error}")
    print(f"release: {neuro.__version__} in {RELEASE.relative_to(ROOT)}")
    for file in sorted(RELEASE.iterdir()):
        print(f"  {file.stat().st_size / 1e6:6.1f} MB  {file.name}")

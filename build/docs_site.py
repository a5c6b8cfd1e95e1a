"""Build the documentation site with Zensical: `make docs`.

The Markdown in docs/ is written to be read in the repository, so it also links to files outside
that directory. This script copies the pages to a staging directory, adds the top-level documents
that belong on the site, and adjusts the links. Any Zensical warning fails the build.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
CONFIG = DOCS / "zensical.toml"
OUTPUT = ROOT / "build" / "out" / "docs"

EXTERNAL_PAGES = {
    "ARCHITECTURE.md": "development/architecture.md",
    "CONTRIBUTING.md": "development/contributing.md",
    "tests/README.md": "development/testing.md",
    "bench/README.md": "development/benchmarking.md",
    "CHANGELOG.md": "changelog.md",
    "SECURITY.md": "security-policy.md",
    "web/src/brand/logo.svg": "logo.svg",
    "web/src/brand/palette.css": "palette.css",
}
"""Files outside docs/ that the site includes, with their paths on the site."""

_CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`\n]*`|\[(?P<text>[^\]]*)\]\((?P<path>[^)\s#:]+)(?P<fragment>#[^)\s]*)?\)",
    re.DOTALL,
)


def list_sources() -> dict[Path, Path]:
    """Map each file of the site from its absolute path to its path relative to the site root."""
    sources = {path: path.relative_to(DOCS) for path in DOCS.rglob("*") if path.is_file()}
    del sources[CONFIG]
    return sources | {ROOT / name: Path(page) for name, page in EXTERNAL_PAGES.items()}


def rewrite_links(page: Path, sources: dict[Path, Path]) -> str:
    """Return the text of `page` with its relative links adjusted to the layout of the site.

    A link to a source file becomes plain text. A link to a missing file is left as it is, so that
    Zensical reports it.
    """

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (page.parent / match["path"]).resolve()
        if not target.exists():
            return match[0]
        if target.is_dir():
            target /= "README.md"
        if target not in sources:
            return match["text"]
        path = os.path.relpath(sources[target], sources[page].parent)
        return f"[{match['text']}]({path}{match['fragment'] or ''})"

    return _CODE_OR_LINK.sub(rewrite, page.read_text(encoding="utf-8"))


def build_site(output: Path) -> int:
    """Build the site in `output`/site, replacing `output`, and return Zensical's exit code."""
    shutil.rmtree(output, ignore_errors=True)
    sources = list_sources()
    for source, path in sources.items():
        staged = output / "source" / path
        staged.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix == ".md":
            staged.write_text(rewrite_links(source, sources), encoding="utf-8")
        else:
            shutil.copyfile(source, staged)
    shutil.copyfile(CONFIG, output / CONFIG.name)
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    return subprocess.run(command, cwd=output, check=False).returncode


if __name__ == "__main__":
    if code := build_site(OUTPUT):
        sys.exit(code)
    site = os.path.relpath(OUTPUT / "site")
    print(f"docs: built {site}. To read it at http://localhost:8000/, run:")
    print(f"  python3 -m http.server --bind 127.0.0.1 --directory {site}")

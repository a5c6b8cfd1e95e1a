"""Installs Debian's MediaWiki behind Apache with SQLite."""

from __future__ import annotations

import shutil

from tests.applications.harness import DEBIAN, PASSWORD, Installation

PROGRAM = DEBIAN / "usr/share/mediawiki"
LONG_PASSWORD = f"{PASSWORD} is too short"
SETTINGS = """
$wgArticlePath = '/wiki/$1';
$wgEnableUploads = true;
$wgHashedUploadDirectory = false;
$wgCacheDirectory = __DIR__ . '/../cache';
"""


def list_unused(directory: str, names: list[str]) -> list[str]:
    """Return the translations, and the entries that lead into the host's /var/lib."""
    if directory == str(PROGRAM):
        return ["LocalSettings.php", "config", "extensions", "extensions-core", "images"]
    is_translated = "en.json" in names
    return [
        name for name in names if is_translated and name.endswith(".json") and name != "en.json"
    ]


def maintain(site: Installation, script: str, *args: str) -> None:
    """Run a maintenance script."""
    site.run_php(site.www / "maintenance" / script, *args)


def install_stock(site: Installation, pasted: str = "") -> None:
    shutil.copytree(PROGRAM, site.www, dirs_exist_ok=True, ignore=list_unused)
    for name in ("www/extensions", "www/images", "cache"):
        (site.folder / name).mkdir()
    site.start_apache(f"Alias /wiki {site.www}/index.php", "alias")
    options = ["--dbtype=sqlite", f"--dbpath={site.folder}/database", f"--confpath={site.www}"]
    options += [f"--server={site.url}", "--scriptpath=", f"--pass={LONG_PASSWORD}"]
    maintain(site, "install.php", *options, "Test wiki", "Alice")
    with (site.www / "LocalSettings.php").open("a") as settings:
        settings.write(SETTINGS + pasted)

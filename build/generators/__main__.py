"""Rewrite each generated file that is out of date, and print its path."""

from __future__ import annotations

from typing import TYPE_CHECKING

from generators import admin_api, cache_status, cli, configuration, site_settings
from grafana import make as grafana
from tests.support.repository import ROOT
from tests.telemetry import log_events, samples

if TYPE_CHECKING:
    from pathlib import Path


def render_files() -> dict[Path, str]:
    """Return the text that each generated file should have."""
    reference = ROOT / "docs" / "reference"
    return {
        admin_api.TYPES: admin_api.render_types(),
        admin_api.PAGE: admin_api.render_page(admin_api.PAGE.read_text(encoding="utf-8")),
        grafana.FILE: grafana.render(),
        reference / "cache-status.md": cache_status.render_page(),
        reference / "cli.md": cli.render_reference(),
        reference / "configuration.md": configuration.render_reference(),
        reference / "log-events.md": log_events.render_page(log_events.find_log_calls()),
        reference / "metrics.md": samples.render_page(),
    }


def main() -> None:
    """Write only the files that differ, so that the dashboard is not rebuilt needlessly."""
    if mismatches := list(site_settings.find_mismatches()):
        raise SystemExit("\n".join(mismatches))
    for path, text in render_files().items():
        if not path.exists() or path.read_text(encoding="utf-8") != text:
            path.write_text(text, encoding="utf-8")
            print(f"generate: updated {path.relative_to(ROOT)}")


if __name__ == "__main__":
    main()

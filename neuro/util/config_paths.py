"""Default locations of the configuration file.

This module is outside `neuro.config` because `ctl` must know whether there is a file before it
imports the schema.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

CONFIG_VARIABLE: Final = "NEUROCACHE_CONFIG"
SYSTEM_FILE: Final = Path("/etc/neurocache/config.toml")


def default_files(environ: Mapping[str, str], base: Path) -> tuple[Path, ...]:
    """Return the default configuration file paths in search order. The first found is used."""
    home = environ.get("HOME", "")
    user = environ.get("XDG_CONFIG_HOME") or (f"{home}/.config" if home else "")
    return (
        base / "neurocache.toml",
        *([Path(user, "neurocache", "config.toml")] if user else []),
        SYSTEM_FILE,
    )

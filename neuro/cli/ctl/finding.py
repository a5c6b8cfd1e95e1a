"""Which node a verb of `neurocache ctl` asks, and with which certificate.

Owns the order: flags, the environment, the configuration that `serve` would read here, node 1. Who
names an address means another node than that of a file nearby, and gets nothing from that file.
Loads the schema only where a file is read.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli.messages import print_warnings
from neuro.cli.words import refuse_words
from neuro.config_files import CONFIG_VARIABLE, default_files
from neuro.errors import ConfigError
from neuro.units import Address

if TYPE_CHECKING:
    import argparse

DEFAULT_ADMIN: Final = Address("127.0.0.1", 9001)
DEFAULT_ENDPOINT: Final = Address("127.0.0.1", 3001)
TLS_FILES: Final = {
    "ca": "cluster.tls_ca_file",
    "cert": "cluster.tls_certificate_file",
    "key": "cluster.tls_key_file",
}
"""The ends of the flags `--tls-*`, and the options that they set for `serve`."""
_LOOPBACK_OF: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104


def find_node(options: argparse.Namespace, *, asks_members: bool) -> None:
    """Fills in `admin`, or `endpoints`, `tls_files` and `own_admin`, the port of a file's node.

    Raises:
        SystemExit: a file that was named is of no use, or certificates are incomplete.
    """
    is_named = (options.endpoints if asks_members else options.admin) is not None
    values = {} if is_named and not options.config else _read_values(options.config)
    if asks_members:
        own = _reach(values.get("cluster.client_bind", DEFAULT_ENDPOINT))
        options.endpoints = options.endpoints or [own]
        options.tls_files = _find_tls_files(options, values)
        options.own_admin = _reach(values["admin.bind"]) if values else None
    else:
        options.admin = options.admin or _reach(values.get("admin.bind", DEFAULT_ADMIN))


def find_admin_address(admin: Address | None, config_file: str | None) -> Address:
    """Return the admin address from the option, else from the configuration, else of node 1."""
    values = {} if admin and not config_file else _read_values(config_file or "")
    return admin or _reach(values.get("admin.bind", DEFAULT_ADMIN))


def _reach(listener: Address) -> Address:
    return Address(_LOOPBACK_OF.get(listener.host, listener.host), listener.port)


def _read_values(named: str) -> dict[str, Any]:
    """The options of the node; none without a file."""
    named = named or os.environ.get(CONFIG_VARIABLE, "")
    file = Path(named).expanduser() if named else _find_file()
    if file is None:
        return {}
    from neuro.config.load import load_values  # noqa: PLC0415 (takes as long as all the rest)

    try:
        return load_values(file, os.environ)
    except ConfigError as error:
        if named:
            refuse_words(error.message, "name the node with `--admin` or `--endpoints` instead")
        # A health check must not fail because somebody is editing the file.
        print_warnings([f"{error.message}; node 1 of this machine is asked"])
        return {}


def _find_file() -> Path | None:
    files = default_files(os.environ, Path())
    file = next((file for file in files if os.access(file, os.R_OK)), None)
    # Whoever may write where we stand, as in /tmp, must not choose who gets our token.
    owners = ("0", str(os.geteuid()), os.environ.get("SUDO_UID"))
    if file is not None and file == files[0] and str(file.lstat().st_uid) not in owners:
        refuse_words(f"`{file}` belongs to another user", f"`--config {file}`, if you trust it")
    return file


def _find_tls_files(options: argparse.Namespace, values: dict[str, Any]) -> list[Path]:
    """Authority, certificate and key; none in clear."""
    joined = options.tls.split(",") if options.tls else [""] * len(TLS_FILES)
    if len(joined) != len(TLS_FILES):
        refuse_words("`--tls` takes three files", "--tls CA,CERT,KEY")
    files = {
        f"--tls-{name}": getattr(options, f"tls_{name}")
        or part
        or os.environ.get(f"NEUROCACHE_TLS_{name.upper()}")
        or values.get(path)
        for (name, path), part in zip(TLS_FILES.items(), joined, strict=True)
    }
    missing = [flag for flag, file in files.items() if not file]
    if 0 < len(missing) < len(files):
        refuse_words("TLS needs an authority, a certificate and its key", f"{missing[0]} FILE")
    return [Path(file) for file in files.values() if file]

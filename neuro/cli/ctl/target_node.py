"""Selects the node that `neurocache ctl` contacts, and the certificate that it presents.

The order is: options, environment, the configuration file that `serve` would read here, node 1.
An explicit address may belong to a different node than the file, so the file is then ignored. The
configuration schema is imported only if there is a file to read.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli.error_output import print_warnings
from neuro.cli.typer_extensions import fail
from neuro.errors import ConfigError
from neuro.util.config_paths import CONFIG_VARIABLE, default_files
from neuro.util.units import Address, to_destination

if TYPE_CHECKING:
    from collections.abc import Sequence

DEFAULT_ADMIN: Final = Address("127.0.0.1", 9001)
DEFAULT_ENDPOINT: Final = Address("127.0.0.1", 3001)
TLS_FILES: Final = {
    "ca": "cluster.tls_ca_file",
    "cert": "cluster.tls_certificate_file",
    "key": "cluster.tls_key_file",
}
"""Suffix of each `--tls-*` option, and the configuration key that provides its default."""


def find_admin_address(admin: Address | None, config_file: str | None) -> Address:
    """Return the admin address from the option, else from the configuration, else of node 1."""
    values = {} if admin and not config_file else read_configuration(config_file)
    return admin or to_destination(values.get("admin.bind", DEFAULT_ADMIN))


def read_configuration(config_file: str | None) -> dict[str, Any]:
    """Return the node's configuration values by key; empty if there is no file."""
    named = config_file or os.environ.get(CONFIG_VARIABLE, "")
    file = Path(named).expanduser() if named else _find_file()
    if file is None:
        return {}
    from neuro.config.load import load_values  # noqa: PLC0415 (slow to import)

    try:
        return load_values(file, os.environ)
    except ConfigError as error:
        if named:
            fail(error.message, "select the node with `--admin` or `--endpoints` instead")
        # A health check must not fail because the file is being edited.
        print_warnings([f"{error.message}; using node 1 on this host"])
        return {}


def _find_file() -> Path | None:
    files = default_files(os.environ, Path())
    file = next((file for file in files if os.access(file, os.R_OK)), None)
    # A user who can write to the working directory (/tmp) must not choose who receives our token.
    owners = ("0", str(os.geteuid()), os.environ.get("SUDO_UID"))
    if file is not None and file == files[0] and str(file.lstat().st_uid) not in owners:
        fail(f"`{file}` belongs to another user", f"`--config {file}`, if you trust it")
    return file


def find_tls_files(
    separate: Sequence[str | None], joined: str | None, values: dict[str, Any]
) -> list[Path]:
    """Return the CA certificate, client certificate and key; empty for plaintext.

    Args:
        separate: The values of `--tls-ca`, `--tls-cert` and `--tls-key`.
        joined: The value of `--tls`.
        values: The node's configuration.
    """
    parts = joined.split(",") if joined else [""] * len(TLS_FILES)
    if len(parts) != len(TLS_FILES):
        fail(f"invalid `--tls`: expected 3 files, got {len(parts)}", "--tls CA,CERT,KEY")
    # `ctl` often inherits the environment of a node, as in a container.
    files = {
        f"--tls-{name}": own
        or part
        or os.environ.get(f"NEUROCACHE_TLS_{name.upper()}")
        or os.environ.get(f"NEUROCACHE_CLUSTER_TLS_{name.upper()}")
        or values.get(key)
        for (name, key), own, part in zip(TLS_FILES.items(), separate, parts, strict=True)
    }
    missing = [option for option, file in files.items() if not file]
    if 0 < len(missing) < len(files):
        text = "incomplete TLS options: expected a CA, a certificate and its key"
        fail(text, f"{missing[0]} FILE")
    return [Path(file) for file in files.values() if file]

"""Translation of `serve` flags and environment variables to settings.

Besides the flags of `OPTIONS`, a command line parser must accept `EXTRA_FLAGS` and pass them to
`load_config` unchanged. Their meaning is decided here.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.removed_settings import REMOVED_FLAGS
from neuro.config.renamed_settings import (
    RENAMED_KEYS,
    Diagnostics,
    resolve_aliases,
    warn_deprecated,
)
from neuro.config.schema import OPTIONS
from neuro.config.value_types import BOOLEAN

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


class ExtraFlag(NamedTuple):
    """A `serve` flag that does not map directly to one configuration option.

    `is_switch` means that it takes no value. It is hidden from `--help` if `help` is empty.
    """

    flag: str
    is_switch: bool = False
    help: str = ""
    metavar: str = "VALUE"


class Argument(NamedTuple):
    """The unparsed value of an option, and the flag or variable that set it."""

    text: str
    source: str


def variable_for_flag(flag: str) -> str:
    """Return the environment variable that corresponds to a flag."""
    return "NEUROCACHE_" + flag.removeprefix("--").replace("-", "_").upper()


_OPTIONS: Final = {option.path: option for option in OPTIONS}
_TLS_CA, _TLS_CERT, _TLS_KEY = "--tls-ca", "--tls-cert", "--tls-key"
OLD_CLUSTER_TLS_FLAGS: Final = {
    _TLS_CA: "cluster.tls_ca_file",
    _TLS_CERT: "cluster.tls_certificate_file",
    _TLS_KEY: "cluster.tls_key_file",
}
RENAMED_FLAGS: Final = {
    key.old_flag or f"--{key.old_path}".replace(".", "-").replace("_", "-"): key
    for key in RENAMED_KEYS.values()
    if key.path in _OPTIONS
}
EXTRA_FLAGS: Final = (
    ExtraFlag(
        _TLS_CERT,
        help="Certificate chain (PEM) that is served to clients; requires `--tls-key`. Short for "
        "`--tls CERTIFICATE,KEY`",
        metavar="PATH",
    ),
    ExtraFlag(
        _TLS_KEY, help="Private key (PEM) of the certificate in `--tls-cert`", metavar="PATH"
    ),
    ExtraFlag(_TLS_CA),
    *(ExtraFlag(flag, _OPTIONS[key.path].kind is BOOLEAN) for flag, key in RENAMED_FLAGS.items()),
    *map(ExtraFlag, REMOVED_FLAGS),
)
_OLD_FLAGS: Final = {key.old_path: flag for flag, key in RENAMED_FLAGS.items()} | {
    path: flag for flag, path in REMOVED_FLAGS.items()
}
_FLAGS: Final = {option.path: option.flag for option in OPTIONS} | _OLD_FLAGS
_VARIABLES: Final = {option.path: option.environment_name for option in OPTIONS} | {
    path: variable_for_flag(flag) for path, flag in _OLD_FLAGS.items()
}
KNOWN_VARIABLES: Final = {*_VARIABLES.values(), *map(variable_for_flag, OLD_CLUSTER_TLS_FLAGS)}


def resolve_arguments(
    flags: Mapping[str, str],
    environ: Mapping[str, str],
    diagnostics: Diagnostics,
    *,
    lacks_cluster_certificate: bool = False,
) -> tuple[dict[str, Argument], dict[str, Argument]]:
    """Translate environment variables and command-line flags to configuration options.

    Args:
        lacks_cluster_certificate: Whether the configuration file names a cluster CA without a
            certificate or key. In that case, or with `--tls-ca`, `--tls-cert` and `--tls-key` set
            the certificate for traffic between nodes (their deprecated meaning), not for clients.

    Returns:
        The values from the environment and the values from the flags, each by dotted option name.
    """
    from_environment = _resolve(environ, _VARIABLES, diagnostics)
    from_flags = _resolve(flags, _FLAGS, diagnostics)
    if _TLS_CA in flags or variable_for_flag(_TLS_CA) in environ or lacks_cluster_certificate:
        _add_cluster_tls(environ, variable_for_flag, from_environment, diagnostics)
        _add_cluster_tls(flags, str, from_flags, diagnostics)
    else:
        has_flag = _TLS_CERT in flags or _TLS_KEY in flags
        arguments = from_flags if has_flag else from_environment
        _add_site_certificate(flags, environ, arguments, diagnostics)
    return from_environment, from_flags


def _resolve(
    texts: Mapping[str, str], names: Mapping[str, str], diagnostics: Diagnostics
) -> dict[str, Argument]:
    given = {path: texts[name] for path, name in names.items() if name in texts}
    resolved = resolve_aliases(given, diagnostics, names.__getitem__, names.__getitem__)
    return {path: Argument(text, names[written]) for path, (text, written) in resolved.items()}


def _add_cluster_tls(
    texts: Mapping[str, str],
    spell: Callable[[str], str],
    arguments: dict[str, Argument],
    diagnostics: Diagnostics,
) -> None:
    for flag, path in OLD_CLUSTER_TLS_FLAGS.items():
        old, new = spell(flag), spell(_FLAGS[path])
        if old not in texts:
            continue
        if path in arguments:
            diagnostics.errors.append(
                f"{old}: both `{old}` and its replacement `{new}` are set; "
                "use only `--cluster-tls-ca`, `--cluster-tls-cert` and `--cluster-tls-key` "
                "for the cluster"
            )
            continue
        arguments[path] = Argument(texts[old], old)
        fix = f"`{new}`"
        if flag == _TLS_CERT:
            fix += ". It is not served to clients: set their certificate with `--tls CERT,KEY`"
        warn_deprecated(diagnostics, flag, old, f"`{old}` for TLS between nodes", fix)


def _add_site_certificate(
    flags: Mapping[str, str],
    environ: Mapping[str, str],
    arguments: dict[str, Argument],
    diagnostics: Diagnostics,
) -> None:
    files = [
        Argument(texts[name], name)
        for flag in (_TLS_CERT, _TLS_KEY)
        for texts, name in [(flags, flag) if flag in flags else (environ, variable_for_flag(flag))]
        if name in texts
    ]
    if not files:
        return
    source = files[0].source
    if len(files) == 1:
        diagnostics.errors.append(
            f"{source}: incomplete certificate: set both `{_TLS_CERT}` and `{_TLS_KEY}`"
        )
    elif (other := arguments.get("https.certificates")) is not None:
        diagnostics.errors.append(
            f"{source}: conflicts with `{other.source}`, which also sets the certificate; "
            "remove one of them"
        )
    else:
        arguments["https.certificates"] = Argument(",".join(file.text for file in files), source)

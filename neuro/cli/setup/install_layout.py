"""The files, ports and settings of a host's node, shared by `up` and `join`.

A configuration that belongs to another node is never overwritten. Everything that can be checked is
checked before a file is written or a join token is redeemed.
"""

from __future__ import annotations

import contextlib
import json
import os
import tempfile
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.cache_choice import choose_cache_options
from neuro.cli.error_output import print_detail, print_error
from neuro.cli.serve import read_flags
from neuro.cli.typer_extensions import fail
from neuro.cluster.lifecycle.standalone_reset import has_unused_log
from neuro.config import OPTIONS, Config, load_config
from neuro.config.cache_sizing import ARENA_FILE_NAME, read_existing_size_bytes
from neuro.config.load import load_values
from neuro.config.overrides import SITE_FLAG, resolve_arguments
from neuro.config.revision import is_shared
from neuro.config.sections.node import default_data_home
from neuro.config.value_types import BOOLEAN, INTEGER
from neuro.engine.storage.data_format import check_data_format
from neuro.errors import ConfigError, NeuroCacheError, StartError, UnitError
from neuro.kvstore.mtls.certificates import TlsFiles
from neuro.server.startup_resources import probe_address
from neuro.util import file_status
from neuro.util.atomic_files import replace_file
from neuro.util.config_paths import CONFIG_VARIABLE, SYSTEM_FILE, default_files
from neuro.util.units import (
    Address,
    format_address,
    format_size_bytes,
    format_size_rounded,
    parse_address,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from neuro.config import Option
    from neuro.config.load import LoadedConfig
    from neuro.config.revision import SharedText

Settings = dict[str, str]
"""Option values as text, by option path."""
PORT: Final = 7001
PORT_COUNT: Final = 3
"""Consecutive ports: Raft; the KV API and the join endpoint; cache sharing."""
_PORT_MAX: Final = 65_535
AddressOption = Annotated[
    str | None,
    typer.Option(
        "--address",
        metavar="HOST",
        help="Address at which other nodes reach this host. Default: detected automatically.",
    ),
]
PortOption = Annotated[
    int,
    typer.Option(
        "--port",
        metavar="PORT",
        min=1,
        max=_PORT_MAX + 1 - PORT_COUNT,
        help=f"First of {PORT_COUNT} consecutive TCP ports for traffic between nodes.",
    ),
]
_AUTOMATIC_OPTIONS: Final = (
    *("node.id", "cluster.enabled", "cluster.control_plane", "cluster.peers", "cluster.join"),
    *("cluster.tls_", "cluster.managed_ca", "cluster.raft_bind"),
    *("cluster.client_bind", "sharing.content_bind"),
)
_HEADER: Final = """\
# Written by `neurocache {command}`. Sites and other shared sections apply to all nodes, and
# `neurocache ctl config get` prints the active ones.
"""


@dataclass(frozen=True, slots=True)
class Home:
    """Where a host's node is installed. `given` holds the options set by flag or environment."""

    file: Path
    data_dir: Path
    given: Settings
    port: int

    @classmethod
    def find(cls, args: Sequence[str], port: int) -> Home:
        """Parse the options of `serve`. Locations default to those that `ctl` searches."""
        flags, file = read_flags(args)
        given = _read_given(flags)
        data_dir = given.get("node.data_dir") or default_data_home(os.environ) / "member"
        return cls((file or _choose_file()).absolute(), Path(data_dir), given, port)

    @classmethod
    def of_node(cls, loaded: LoadedConfig, port: int) -> Home:
        """Describe an existing node. `given` holds its node settings, flags and listeners."""
        local = loaded.local
        explicit = (
            path for path in local.values if path in local.argument_paths or not is_shared(path)
        )
        kept = {*explicit, "edge.bind", "admin.bind", "node.data_dir"}
        given = {
            each.option.path: each.option.format(each.value)
            for each in loaded.values
            if each.option.path in kept and not each.option.path.startswith(_AUTOMATIC_OPTIONS)
        }
        file = (loaded.file or _choose_file()).absolute()
        return cls(file, loaded.config.node.data_dir, given, port)

    @property
    def tls(self) -> TlsFiles:
        """The cluster TLS files. They are in the data directory, because the node renews them."""
        directory = self.data_dir / "tls"
        return TlsFiles(directory / "ca.pem", directory / "node.pem", directory / "node.key")

    def read_member(self, *, is_joining: bool = False) -> dict[str, Any] | None:
        """Return the options of the node that `up` or `join` installed here, if any.

        Args:
            is_joining: Whether to accept the unused log of a standalone node.

        Raises:
            StartError: The files belong to another node. A configuration without sites, as
                installed by the Debian package, does not count.
        """
        if file_status.exists(self.file):
            values = load_values(self.file, {})
            if values["cluster.managed_ca"]:
                check_data_format(values["node.data_dir"])
                return values
            config = load_config({}, {}, config_file=self.file).config
            if config.sites or config.cluster.peers or config.cluster.control_plane:
                raise StartError(
                    f"`{self.file}` contains the configuration of another node",
                    hint="make that node the first of a cluster with `neurocache up --adopt`, or "
                    "choose another file with `--config`",
                )
        check_data_format(self.data_dir)
        is_replaceable = is_joining and has_unused_log(self.data_dir)
        if file_status.exists(self.data_dir / "raft") and not is_replaceable:
            raise StartError(
                f"`{self.data_dir}` contains the data of another node",
                hint=f"choose another directory with `--data {self.data_dir}-new`",
            )
        return None

    def make_member_error(self, values: Mapping[str, Any], fix: str) -> StartError:
        """Return the error for a host that is already a cluster member."""
        return StartError(
            f"this host is already node {values['node.id']} of a cluster",
            hint=f"{fix}; to start over, stop the node and remove `{self.file}` and "
            f"`{values['node.data_dir']}`",
        )

    def resume(self, values: Mapping[str, Any], host: str) -> None:
        """Accept a repeated command, or raise `StartError` if it gives another address."""
        own = find_own_address(values)
        if host not in ("", own.host):
            raise self.make_member_error(
                values, f"the node's address is {own.host} and cannot be changed"
            )
        print(f"this host is already node {values['node.id']}; keeping the settings in {self.file}")

    def make_settings(self, host: str) -> Settings:
        """Return all settings except the node's identity."""
        wildcard = _get_wildcard(host)
        cluster_host = host if parse_address(format_address(host, 0)).is_loopback else wildcard
        settings = {
            "node.data_dir": str(self.data_dir),
            "admin.bind": "127.0.0.1:9001",
            "cluster.raft_bind": format_address(cluster_host, self.port),
            "cluster.client_bind": format_address(cluster_host, self.port + 1),
            "sharing.content_bind": format_address(cluster_host, self.port + 2),
        }
        if "edge.bind" not in self.given:
            settings["edge.bind"] = ":443"
        return settings | self.given

    def write(
        self,
        command: str,
        settings: Settings,
        node: int,
        peers: str,
        shared: str = "",
        mode: int = 0o644,
    ) -> None:
        """Write the configuration file. This comes last, because it marks the node as set up.

        Args:
            shared: TOML with sites and shared sections.
        """
        tls = self.tls
        settings = settings | {
            "node.id": str(node),
            "cluster.peers": peers,
            "cluster.managed_ca": "true",
            "cluster.tls_ca_file": str(tls.ca),
            "cluster.tls_certificate_file": str(tls.certificate),
            "cluster.tls_key_file": str(tls.key),
        }
        for path, size_bytes in choose_cache_options(self.data_dir, settings).items():
            settings[path] = format_size_bytes(size_bytes)
        before = self.file.stat() if file_status.exists(self.file) else None
        if before is not None:
            self._report_unused_cache()
            backup = self.file.replace(self.file.with_name(f"{self.file.name}.before"))
            print(f"saved the previous configuration as {backup}")
        text = _HEADER.format(command=command) + render_file(settings, shared)
        write_file(self.file, text.encode(), mode)
        if before is not None and os.geteuid() == 0:
            os.chown(self.file, before.st_uid, before.st_gid)
        print(f"wrote {self.file}; data and keys are in {self.data_dir}")

    def _report_unused_cache(self) -> None:
        """Name the cache of the node that this one replaces, such as the Debian package's."""
        if read_existing_size_bytes(self.data_dir):  # This node continues the previous one.
            return
        previous = load_values(self.file, {})["node.data_dir"]
        if size_bytes := read_existing_size_bytes(previous):
            print(
                f"the previous node's cache is no longer used; unless it has uploads, delete "
                f"{previous / ARENA_FILE_NAME} to free {format_size_rounded(size_bytes)}"
            )


def _choose_file() -> Path:
    is_system = os.geteuid() == 0 and not os.environ.get("XDG_CONFIG_HOME")
    usual = SYSTEM_FILE if is_system else default_files(os.environ, Path())[1]
    return Path(os.environ.get(CONFIG_VARIABLE) or usual)


def _read_given(flags: Mapping[str, str]) -> Settings:
    """Return what flags and environment set; exit if they are invalid."""
    if SITE_FLAG in flags:
        message = f"cannot use `{SITE_FLAG}` for one node: sites are in the cluster configuration"
        fail(message, "neurocache ctl config push FILE")
    from_environment, from_flags = resolve_arguments(flags, os.environ)
    given, arguments = Settings(), from_environment | from_flags
    for option in OPTIONS:
        if option.path.startswith(_AUTOMATIC_OPTIONS) and option.path in from_flags:
            fail(
                f"`{option.flag or option.path}` is not allowed: this command sets it "
                f"automatically",
                "omit it, or configure the node manually with `neurocache serve`",
            )
        if option.path in arguments and not option.path.startswith(_AUTOMATIC_OPTIONS):
            given[option.path] = _normalize(option, arguments[option.path].text)
    return given


def _get_wildcard(host: str) -> str:
    return "::" if ":" in host else "0.0.0.0"  # noqa: S104


def find_own_address(values: Mapping[str, Any]) -> Address:
    """Return the Raft address of the node with these options."""
    address: Address = next(p.raft for p in values["cluster.peers"] if p.node == values["node.id"])
    return address


def check(settings: Settings, sites: str = "", shared: SharedText | None = None) -> Config:
    """Validate a member's settings, except for the TLS files, and return the configuration.

    The sites are either the tables in `sites`, or in the cluster configuration `shared`.

    Raises:
        ConfigError: The settings are invalid.
    """
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "settings")
        file.touch(0o600)
        # Validation only checks that the TLS files exist, so any file will do.
        tls = {f"cluster.tls_{name}_file": str(file) for name in ("ca", "certificate", "key")}
        text = render(settings | tls | {"cluster.managed_ca": "true"}) + sites
        file.write_text(text, encoding="utf-8")
        loaded = load_config({}, {}, config_file=file, directory=Path(directory))
        return loaded.with_shared(shared).require_dependencies().config


def probe(config: Config) -> None:
    """Raise `StartError` unless the node could bind all of its addresses."""
    probe_address(config.edge.bind, "--edge")
    for address in config.edge.extra_binds:
        probe_address(address, "edge.extra_binds")
    probe_address(config.admin.bind, "--admin")
    cluster = config.cluster
    try:
        for address in (cluster.raft_bind, cluster.client_bind, config.sharing.content_bind):
            probe_address(address, "--port")
    except StartError as error:
        raise StartError(
            error.message, hint="choose three other ports with `--port PORT`"
        ) from error


def read_host(text: str) -> str:
    """Parse a host name or IP address without a port, or exit with a usage error."""
    try:
        return parse_address(format_address(text.strip("[]"), 0)).host
    except UnitError:
        fail(
            f"invalid address `{text}`: expected a host name or IP address without a port",
            "--address 203.0.113.7",
        )


def render(settings: Settings) -> str:
    """Render settings as TOML, in schema order."""
    lines, section = list[str](), ""
    for option in OPTIONS:
        if (text := settings.get(option.path)) is None:
            continue
        if option.section != section:
            section = option.section
            lines.append(f"\n[{section}]\n")
        is_bare = option.kind in (BOOLEAN, INTEGER)
        lines.append(f"{option.key} = {text if is_bare else quote(text)}\n")
    return "".join(lines)


def render_file(settings: Settings, shared: str) -> str:
    """Render settings together with the shared sections in `shared`, which they override."""
    sections = tomllib.loads(shared).keys()
    inside = {path: text for path, text in settings.items() if path.partition(".")[0] in sections}
    if inside:
        import tomlkit  # noqa: PLC0415 (rarely needed)

        document: Any = tomlkit.parse(shared)
        for section, table in tomllib.loads(render(inside)).items():
            document[section].update(table)
        shared = tomlkit.dumps(document)
    rest = render({path: text for path, text in settings.items() if path not in inside})
    # Dotted keys at the top of `shared` must stay above all headers.
    return f"{rest}\n{shared}" if shared.lstrip()[:1] in ("", "[") else f"{shared}\n{rest}"


def quote(text: str) -> str:
    """Quote text as a TOML string."""
    return json.dumps(text, ensure_ascii=False)


def write_file(file: Path, data: bytes, mode: int) -> None:
    """Write a file atomically. Its permissions never exceed `mode`."""
    umask = os.umask(0o022)  # The node's user must be able to enter the configuration directory.
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
    finally:
        os.umask(umask)
    replace_file(file, data, mode=mode, is_shared=True)


@contextlib.contextmanager
def reporting_errors() -> Iterator[None]:
    """Turn an error of `up` or `join` into a message with a fix, and an exit code."""
    try:
        yield
    except ConfigError as error:
        print_error(error.message)
        for fault in error.faults:
            print_detail(fault)
        raise typer.Exit(exit_codes.USAGE) from error
    except NeuroCacheError as error:
        fail(error.message, getattr(error, "hint", ""), exit_codes.FAILED)
    except BrokenPipeError:
        raise
    except OSError as error:
        message = f"cannot access `{error.filename}`: {error.strerror}"
        fail(message, "run the same command as root", exit_codes.FAILED)


def _normalize(option: Option, text: str) -> str:
    """Normalize a value for the file. Paths become absolute, so the node can start anywhere."""
    try:
        value = option.kind.parse(text)
    except UnitError as error:
        fail(
            f"invalid value for `{option.flag or option.path}`: {error.message}",
            "neurocache serve --help",
        )
    if isinstance(value, Path):
        value = value.expanduser().absolute()
    elif option.kind.is_path and isinstance(value, tuple):
        value = tuple(each.expanduser().absolute() for each in value)
    return option.format(value)

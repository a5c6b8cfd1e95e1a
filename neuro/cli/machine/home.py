"""Where a machine's node lives, and what its file says: the same for `up` and `join`.

Owns the places, the ports and the text. Never overwrites what somebody has written, and finds what
can be found before anything is written or an invitation spent.
"""

from __future__ import annotations

import json
import os
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.local.words import OwnOption
from neuro.cli.messages import print_detail, print_error, print_warnings
from neuro.cli.serve import read_flags
from neuro.cli.serve_words import arrange
from neuro.cli.words import refuse_words
from neuro.cluster.trust.ca import TlsFiles
from neuro.config import OPTIONS, Config, load_config
from neuro.config.aliases import Diagnostics
from neuro.config.flags import resolve_arguments
from neuro.config.kinds import BOOLEAN, INTEGER
from neuro.config.load import load_values
from neuro.config.sections.node import find_data_home
from neuro.config_files import CONFIG_VARIABLE, default_files
from neuro.errors import ConfigError, NeuroCacheError, StartError, UnitError
from neuro.server.resources import probe_address
from neuro.units import Address, format_address, parse_address

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from neuro.config import Option

Settings = dict[str, str]
"""Texts of options, by path."""
PORT: Final = 7001
PORT_COUNT: Final = 3
"""Members' messages; clients of the store, and the door; content."""
SYSTEM_FILE: Final = Path("/etc/neurocache/config.toml")
PLACE_OPTIONS: Final = (
    OwnOption("--address", "where other machines reach this one (default: found out)", "HOST"),
    OwnOption("--port", f"first of {PORT_COUNT} ports between machines (default: {PORT})", "PORT"),
)
_PORT_MAX: Final = 65_535
_DECIDED: Final = (
    *("node.id", "cluster.enabled", "cluster.control_plane", "cluster.peers", "cluster.join"),
    *("cluster.tls_", "cluster.managed_ca", "cluster.witness", "cluster.raft_bind"),
    *("cluster.client_bind", "sharing.content_bind", "cluster.shared_", "cluster.initial_"),
)
_HEAD: Final = """\
# This machine's own settings, written by `neurocache {command}`. Sites, https and all else that is
# the same on every machine lie in the group: docs/getting-started/deploy-a-cluster.md
"""


@dataclass(frozen=True, slots=True)
class Home:
    """`given` is what the operator has set, by flag or variable."""

    file: Path
    data_dir: Path
    given: Settings
    port: int

    @classmethod
    def find(cls, words: Sequence[str], port: str) -> Home:
        """By the words of `serve`; where `ctl` looks, unless they name another place.

        Raises:
            SystemExit: they are wrong, which has been said.
        """
        flags, file, _ = read_flags(arrange(words))
        if not port.isdecimal() or not 0 < int(port) <= _PORT_MAX + 1 - PORT_COUNT:
            refuse_words(f"`{port}` is no port with two more behind it", f"--port {PORT}")
        given = _read_given(flags)
        if file is None:
            is_system = os.geteuid() == 0 and not os.environ.get("XDG_CONFIG_HOME")
            usual = SYSTEM_FILE if is_system else default_files(os.environ, Path())[1]
            file = Path(os.environ.get(CONFIG_VARIABLE) or usual)
        data_dir = given.get("node.data_dir") or find_data_home(os.environ) / "member"
        return cls(file.absolute(), Path(data_dir), given, int(port))

    @property
    def tls(self) -> TlsFiles:
        """Among the data: the node replaces its certificate."""
        place = self.data_dir / "tls"
        return TlsFiles(place / "ca.pem", place / "node.pem", place / "node.key")

    def read_member(self) -> dict[str, Any] | None:
        """The options of the node that `up` or `join` has put here; None: there is none.

        Raises:
            StartError: what is here belongs to another node. One without a site, as the Debian
                package brings it, does not count.
        """
        if self.file.exists():
            values = load_values(self.file, {})
            if values["cluster.managed_ca"]:
                return values
            config = load_config({}, {}, config_file=self.file).config
            if config.sites or config.cluster.peers or config.cluster.control_plane:
                raise StartError(
                    f"`{self.file}` is the configuration of another node",
                    hint="stop that node and move the file away, or name another with `--config`",
                )
        if (self.data_dir / "raft").exists():
            raise StartError(
                f"`{self.data_dir}` holds the data of another node",
                hint="move it away, or name another place with `--data DIR`",
            )
        return None

    def refuse_anew(self, values: Mapping[str, Any], instead: str) -> StartError:
        """For a machine that is a member already."""
        return StartError(
            f"this machine is node {values['node.id']} of a group already",
            hint=f"{instead}; to begin anew, stop the node and remove `{self.file}` and "
            f"`{values['node.data_dir']}`",
        )

    def go_on(self, values: Mapping[str, Any], host: str) -> None:
        """For the same command again; raises StartError if it names another address now."""
        own = find_own_address(values)
        if host not in ("", own.host):
            raise self.refuse_anew(values, f"it stays at {own.host}")
        print(f"this machine is node {values['node.id']}; its settings stay as in {self.file}")

    def make_settings(self, host: str, *, is_witness: bool = False) -> Settings:
        """All but who the node is. A witness leaves the ports of the web to whoever has them."""
        anywhere = _find_anywhere(host)
        near = host if parse_address(format_address(host, 0)).is_loopback else anywhere
        settings = {
            "node.data_dir": str(self.data_dir),
            "admin.bind": "127.0.0.1:9001",
            "cluster.raft_bind": format_address(near, self.port),
            "cluster.client_bind": format_address(near, self.port + 1),
            "sharing.content_bind": format_address(near, self.port + 2),
        }
        if is_witness:
            settings |= {"edge.bind": "127.0.0.1:0", "edge.threads": "1", "node.cache_size": "8MiB"}
            settings |= {"prediction.enabled": "false", "https.certificates": "off"}
        elif "edge.bind" not in self.given:
            settings["edge.bind"] = format_address(anywhere, 443)
            named = filter(None, self.given.get("dns.addresses", "").split(","))
            others = set(map(_find_anywhere, named)) - {anywhere}
            also = [(anywhere, 80), *((other, port) for other in others for port in (443, 80))]
            settings["edge.extra_binds"] = ",".join(format_address(*each) for each in also)
        return settings | self.given

    def write(self, command: str, settings: Settings, node: int, peers: str) -> None:
        """The node's file, which is the last thing that is written: with it there is a node."""
        tls = self.tls
        settings = settings | {
            "node.id": str(node),
            "cluster.peers": peers,
            "cluster.managed_ca": "true",
            "cluster.tls_ca_file": str(tls.ca),
            "cluster.tls_certificate_file": str(tls.certificate),
            "cluster.tls_key_file": str(tls.key),
        }
        if self.file.exists():
            aside = self.file.replace(self.file.with_name(f"{self.file.name}.before"))
            print(f"kept the former configuration as {aside}")
        write_file(self.file, (_HEAD.format(command=command) + render(settings)).encode(), 0o644)
        print(f"wrote {self.file}; data and keys lie in {self.data_dir}")


def _read_given(flags: Mapping[str, str]) -> Settings:
    """Return what flags and environment set, under the current names; exit if they are invalid."""
    diagnostics = Diagnostics()
    from_environment, from_flags = resolve_arguments(flags, os.environ, diagnostics)
    if diagnostics.errors:
        refuse_words(diagnostics.errors[0], "neurocache serve --help-all")
    print_warnings(list(diagnostics.warnings.values()))
    given, arguments = Settings(), from_environment | from_flags
    for option in OPTIONS:
        if option.path.startswith(_DECIDED) and option.path in from_flags:
            flag = from_flags[option.path].source
            refuse_words(f"`{flag}` is chosen for you", "leave it out, or use `serve`")
        if option.path in arguments and not option.path.startswith(_DECIDED):
            given[option.path] = _settle(option, arguments[option.path].text)
    return given


def _find_anywhere(host: str) -> str:
    return "::" if ":" in host else "0.0.0.0"  # noqa: S104


def find_own_address(values: Mapping[str, Any]) -> Address:
    """Where members reach the node with these options."""
    address: Address = next(p.raft for p in values["cluster.peers"] if p.node == values["node.id"])
    return address


def check(settings: Settings, sites: str = "") -> Config:
    """What a node would make of them, its certificate and keys aside.

    Raises:
        ConfigError: they have faults.
    """
    with tempfile.TemporaryDirectory() as place:
        file = Path(place, "settings")
        file.touch(0o600)
        # It stands in for them: that they are files is all that is looked at.
        tls = {f"cluster.tls_{name}_file": str(file) for name in ("ca", "certificate", "key")}
        file.write_text(render(settings | tls) + sites, encoding="utf-8")
        return load_config({}, {}, config_file=file, directory=Path(place)).config


def probe(config: Config) -> None:
    """Raises StartError unless the node could listen wherever it is to."""
    for address in (config.edge.bind, *config.edge.extra_binds):
        probe_address(address, "--edge")
    probe_address(config.admin.bind, "--admin")
    cluster = config.cluster
    try:
        for address in (cluster.raft_bind, cluster.client_bind, config.sharing.content_bind):
            probe_address(address, "--port")
    except StartError as error:
        raise StartError(error.message, hint="choose three others with `--port PORT`") from error


def read_host(text: str) -> str:
    """The value of `--address`.

    Raises:
        SystemExit: it is none, which has been said.
    """
    try:
        return parse_address(format_address(text.strip("[]"), 0)).host
    except UnitError:
        refuse_words(f"`{text}` is no address or name", "--address 203.0.113.7, without a port")


def render(settings: Settings) -> str:
    """As TOML, in the order of the manual."""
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


def quote(text: str) -> str:
    """As a string of TOML."""
    return json.dumps(text, ensure_ascii=False)


def write_file(file: Path, data: bytes, mode: int) -> None:
    """Whole or not at all, and at no moment open to more than `mode` says."""
    file.parent.mkdir(parents=True, exist_ok=True)
    handle, draft = tempfile.mkstemp(dir=file.parent, prefix=".")
    with os.fdopen(handle, "wb") as stream:
        os.fchmod(handle, mode)
        stream.write(data)
        stream.flush()
        os.fsync(handle)
    Path(draft).replace(file)


def tell_failures(run: Callable[[], int]) -> int:
    """The exit code of a command, whose failure is said with the way out."""
    try:
        return run()
    except ConfigError as error:
        print_error(error.message)
        for fault in error.faults:
            print_detail(fault)
        return exit_codes.USAGE
    except NeuroCacheError as error:
        print_error(error.message, getattr(error, "hint", ""))
    except BrokenPipeError:
        raise
    except OSError as error:
        print_error(f"`{error.filename}` can not be used: {error.strerror}", "the same as root")
    return exit_codes.FAILED


def _settle(option: Option, text: str) -> str:
    """As the file has to say it, wherever the node stands when it starts."""
    try:
        value = option.kind.parse(text)
    except UnitError as error:
        refuse_words(f"`{option.flag}`: {error.message}", "neurocache serve --help-all")
    if isinstance(value, Path):
        value = value.expanduser().absolute()
    elif option.kind.is_path and isinstance(value, tuple):
        value = tuple(each.expanduser().absolute() for each in value)
    return option.format(value)

"""`neurocache up`: bootstrap a cluster on this host and print join commands for two more nodes.

The command creates the cluster's CA and initial configuration. It is idempotent: run again with the
same arguments, it starts the node if necessary and prints new join commands.
"""

from __future__ import annotations

import ipaddress
import shutil
import socket
import tomllib
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli.ctl.join_tokens import create_token, format_expiry
from neuro.cli.error_output import print_warnings
from neuro.cli.local.config_loading import ACCEPT_SERVE_OPTIONS
from neuro.cli.setup import install_layout as homes
from neuro.cli.setup.install_layout import (
    PORT,
    PORT_COUNT,
    AddressOption,
    Home,
    PortOption,
    Settings,
    quote,
)
from neuro.cli.setup.service_launcher import Service, stop_idle_node
from neuro.cli.typer_extensions import App, fail
from neuro.cluster.client.blocking import BlockingClient
from neuro.cluster.join.join_server import MEMBER_DAYS
from neuro.cluster.log.membership_record import MembershipRecord
from neuro.cluster.pki import ca
from neuro.config.renamed_settings import Diagnostics, resolve_aliases
from neuro.config.revision import is_shared
from neuro.errors import StartError
from neuro.units import format_address

if TYPE_CHECKING:
    from pathlib import Path

_EXAMPLES: Final = (
    "up --region eu --site www.example.org=https://origin.example.org",
    "up --zone cdn.example.org --site www.example.org=https://origin.example.org",
    "up --site example.org,www.example.org=http://10.0.0.9 --cache-size 50GiB",
)
START_S: Final = 300.0
"""The first start preallocates the cache file, which can be slow."""
_MEMBERS_WANTED: Final = 3
_LINK_MS: Final = 20_000
_INITIAL_FILE_NAME: Final = "first.toml"
_INITIAL_HEADER: Final = """\
# Cluster configuration. To apply a change, run `neurocache ctl config push FILE`.
"""
_REMOTE_ADDRESSES: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))

app = App()


@app.command("up", context_settings=ACCEPT_SERVE_OPTIONS, examples=_EXAMPLES)
def up(
    ctx: typer.Context,
    *,
    sites: Annotated[
        list[str] | None,
        typer.Option(
            "--site",
            metavar="HOST=URL",
            help="Host name, or a comma-separated list of them, and the URL of its origin. "
            "Required; repeat it for more sites.",
        ),
    ] = None,
    address: AddressOption = None,
    port: PortOption = PORT,
) -> None:
    """Create a cluster on this host, enable HTTPS, install the service and print join commands.

    Run as root on a host with systemd, this installs a unit that starts at boot. Otherwise the node
    runs as a background process. Also accepts the options of `neurocache serve`, such as `--region`
    or `--cache-size`, except for the node ID and cluster settings that it chooses itself.
    """
    if not sites:
        fail("missing option `--site HOST=URL`", f"neurocache {_EXAMPLES[0]}")
    tables = "".join(map(_render_site, sites))
    home = Home.find(ctx.args, port)
    host = "" if address is None else homes.read_host(address)
    with homes.reporting_errors():
        _bring_up(home, host, tables)


def _bring_up(home: Home, host: str, sites: str) -> None:
    shared = {path: text for path, text in home.given.items() if is_shared(path)}
    if shared.setdefault("https.certificates", "acme") == "acme":
        shared.setdefault("https.redirect", "true")
    first = _INITIAL_HEADER + homes.render(shared) + sites
    if (values := home.read_member()) is None:
        _bootstrap(home, host or _find_own_host(), shared, sites, first)
    elif (file := values["cluster.initial_config"]) is None or not _has_same_settings(file, first):
        raise home.make_member_error(
            values, "change its sites with `neurocache ctl config push FILE`"
        )
    else:
        home.resume(values, host)
    service = Service(home.file)
    service.start()
    status = service.wait_for(lambda status: status["ready"], START_S)
    if status is None:
        raise StartError(
            f"the node did not become ready within {START_S:.0f} s", hint=service.log_hint
        )
    service.print_delegation()
    service.print_certificates(homes.find_own_address(service.values).host)
    _print_join_commands(service, _MEMBERS_WANTED - len(status["store"]["members"]))


def _has_same_settings(file: Path, text: str) -> bool:
    """Whether the file has the settings in `text`. An older version wrote deprecated names."""
    try:
        return _parse_settings(file.read_text("utf-8")) == _parse_settings(text)
    except ValueError:
        return False


def _parse_settings(text: str) -> dict[str, object]:
    """Return the values of a TOML document by their current path."""
    values: dict[str, object] = {}
    for name, table in tomllib.loads(text).items():
        if isinstance(table, dict):
            values |= {f"{name}.{key}": value for key, value in table.items()}
        else:
            values[name] = table
    return {path: each.value for path, each in resolve_aliases(values, Diagnostics(), str).items()}


def _bootstrap(home: Home, host: str, shared: Settings, sites: str, first: str) -> None:
    """Write the CA, the certificate and the configuration of node 1."""
    settings = {path: text for path, text in home.make_settings(host).items() if path not in shared}
    config = homes.check(settings | shared, sites)
    stop_idle_node(home.file)
    homes.probe(config)
    home.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    tls_dir = home.tls.ca.parent
    shutil.rmtree(tls_dir, ignore_errors=True)  # Left over from a failed attempt.
    ca.init_ca(tls_dir)
    files = ca.issue_node(tls_dir, 1, hosts=(host,), days=MEMBER_DAYS)
    files.certificate.replace(home.tls.certificate)
    files.key.replace(home.tls.key)
    initial_file = home.file.with_name(_INITIAL_FILE_NAME)
    homes.write_file(initial_file, first.encode(), 0o600)  # It may contain secrets.
    settings |= {"cluster.shared_config": "true", "cluster.initial_config": str(initial_file)}
    # A record without peers permits the first start to bootstrap the cluster.
    MembershipRecord(config.cluster.name, 1).save(home.data_dir)
    home.write("up", settings, 1, f"1={format_address(host, home.port)}/{home.port + 1}")


def _print_join_commands(service: Service, count: int) -> None:
    values = service.values
    if count < 1:
        return
    names = ("ca", "certificate", "key")
    tls = ca.make_client_context(ca.TlsFiles(*(values[f"cluster.tls_{n}_file"] for n in names)))
    client = BlockingClient([values["cluster.client_bind"]], timeout_ms=_LINK_MS, tls=tls)
    tokens = [create_token(client) for _ in range(count)]
    own = homes.find_own_address(values)
    print(
        f"\nOther nodes reach this host at {own.host}. Open TCP ports {own.port} to "
        f"{own.port + PORT_COUNT - 1} between all nodes.\n"
        "Run one of these commands on each new host. Each join token admits one node and expires\n"
        f"at {format_expiry(tokens[0])}. Treat it like a password.\n"
        "To create more tokens, run `neurocache ctl join-token create`.\n"
    )
    # If this node needed `--insecure` to listen, the others need it too.
    flag = " --insecure" if values["node.insecure"] else ""
    for token in tokens:
        print(f"neurocache join {token.to_text()}{flag}")


def _render_site(text: str) -> str:
    """Render one `--site` value as a `[[site]]` table."""
    hosts, _, origin = text.partition("=")
    if not hosts or not origin:
        fail(f"invalid `--site` value `{text}`: expected HOST=URL", f"neurocache {_EXAMPLES[0]}")
    names = ", ".join(map(quote, hosts.split(",")))
    return f"\n[[site]]\nhosts = [{names}]\norigins = [{quote(origin)}]\n"


def _find_own_host() -> str:
    """Return the source address of this host's default route, without sending a packet."""
    for family, remote in _REMOTE_ADDRESSES:
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((remote, 9))
                host: str = probe.getsockname()[0]
        except OSError:
            continue
        if not ipaddress.ip_address(host).is_global:
            text = "if other nodes are outside this network, start over with `--address HOST`"
            print_warnings([f"{host} is a private address; {text}"])
        return host
    raise StartError("cannot detect this host's address: no default route", hint="--address HOST")

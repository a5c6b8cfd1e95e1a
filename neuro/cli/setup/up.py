"""`neurocache up`: bootstrap a cluster on this host and print join commands for two more nodes.

The command creates the cluster's CA and initial configuration (`first_member`). It is idempotent:
run again with the same arguments, it starts the node if necessary and prints new join commands.
"""

from __future__ import annotations

import ipaddress
import os
import socket
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Final

import typer

from neuro.cli.ctl.join_tokens import create_token, format_expiry
from neuro.cli.error_output import print_warnings
from neuro.cli.local.config_loading import ACCEPT_SERVE_OPTIONS
from neuro.cli.local.tested_sites import render_tested_sites, report_site_tests
from neuro.cli.serve import SiteOption, read_flags
from neuro.cli.setup import first_member
from neuro.cli.setup import install_layout as homes
from neuro.cli.setup.install_layout import PORT, PORT_COUNT, AddressOption, Home, PortOption
from neuro.cli.setup.service_launcher import Service, get_store
from neuro.cli.typer_extensions import App, fail
from neuro.config import load_config
from neuro.config.load import load_values
from neuro.config.overrides import SITE_FLAG, render_sites
from neuro.config.shared_sections import extract_shared
from neuro.config.sites.recipes import RECIPES, render_recipe_use
from neuro.engine.storage.data_format import check_data_format
from neuro.errors import StartError
from neuro.kvstore.client.blocking import BlockingClient
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from neuro.util.config_paths import CONFIG_VARIABLE, default_files

_EXAMPLES: Final = (
    "up --region eu --site www.example.org=https://origin.example.org",
    "up --for wordpress --site www.example.org=http://10.0.0.9",
    "up --zone cdn.example.org --site www.example.org=https://origin.example.org",
    "up --site example.org,www.example.org=http://10.0.0.9 --cache-size 50GiB",
    "up --restore cdn.backup --region eu",
    "up --adopt --config /etc/neurocache/config.toml",
)
_RECIPES: Final = [name for name in RECIPES if name != "bucket"]
"""The recipes that work without editing."""
_NO_RECIPE: Final = "none"
_COMPRESSION: Final = '\n[site.compression]\nencodings = ["zstd", "br", "gzip"]\n'
START_S: Final = 300.0
"""The first start preallocates the cache file, which can be slow."""
_MEMBERS_WANTED: Final = 3
_LINK_MS: Final = 20_000
_REMOTE_ADDRESSES: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))

app = App()


@app.command("up", context_settings=ACCEPT_SERVE_OPTIONS, examples=_EXAMPLES)
def up(
    ctx: typer.Context,
    *,
    sites: SiteOption = None,
    recipe: Annotated[
        str | None,
        typer.Option(
            "--for",
            metavar="NAME",
            help=f"Configure each site with the recipe for an application: {', '.join(_RECIPES)}, "
            f"or `{_NO_RECIPE}`. Default: the one that the site test recommends.",
        ),
    ] = None,
    backup: Annotated[
        Path | None,
        typer.Option(
            "--restore",
            metavar="FILE",
            help="Take the sites, certificates and KV store from a "
            "`neurocache ctl cluster backup` file.",
        ),
    ] = None,
    is_adopting: Annotated[
        bool,
        typer.Option(
            "--adopt",
            help="Make the stopped node that ran with `neurocache serve` the first member. Pass "
            "the same options as to `serve`.",
        ),
    ] = False,
    address: AddressOption = None,
    port: PortOption = PORT,
) -> None:
    """Create a cluster on this host, enable HTTPS, install the service and print join commands.

    Run as root on a host with systemd, this installs a unit that starts at boot. Otherwise the node
    runs as a background process. Also accepts the options of `neurocache serve`, such as `--region`
    or `--cache-size`, except for the node ID and cluster settings that it chooses itself.

    Without `--for`, each origin is tested. If its pages prove to be public, its site gets the
    recommended recipe.
    """
    if is_adopting and backup:
        fail("`--adopt` cannot be combined with `--restore`")
    if not (sites or backup or is_adopting):
        fail("missing option `--site HOST=ORIGIN`", f"neurocache {_EXAMPLES[0]}")
    rules = _choose_rules(recipe, has_new_sites=bool(sites) and not is_adopting)
    args = [*ctx.args, *(f"{SITE_FLAG}={site}" for site in sites or ())]
    host = "" if address is None else homes.read_host(address)
    with homes.reporting_errors():
        if is_adopting:
            home = _adopt(args, port, host)
        else:
            home = Home.find(ctx.args, port)
            _set_up(home, host, read_flags(args)[0], rules, backup)
        _start(home)


def _choose_rules(recipe: str | None, *, has_new_sites: bool) -> str | None:
    """Return the tables that follow each `[[site]]`, or None if the site test chooses them."""
    if recipe is None:
        return None
    if not has_new_sites:
        fail("`--for` needs `--site`, and cannot be combined with `--adopt`")
    if recipe == _NO_RECIPE:
        return _COMPRESSION
    if recipe not in RECIPES:
        names = ", ".join([*_RECIPES, _NO_RECIPE])
        fail(f"unknown recipe `{recipe}`", f"`--for` with one of {names}")
    if recipe not in _RECIPES:
        fix = f"edit the file of `config init --for {recipe}`, `serve` it, then run `up --adopt`"
        fail(f"the recipe `{recipe}` needs settings that `up` has no options for", fix)
    return render_recipe_use(recipe)


def _set_up(
    home: Home, host: str, flags: Mapping[str, str], rules: str | None, backup: Path | None
) -> None:
    """Write the node's files, unless the same command has already done so."""
    sites = render_sites(flags, _COMPRESSION if rules is None else rules)
    values = home.read_member()
    if values is None:
        host = host or _find_own_host()
        if backup is not None:
            first_member.restore(home, host, sites, backup)
            return
        if rules is None:
            config = first_member.check(home, host, sites)
            tests = report_site_tests(config, config.sites)
            sites = render_tested_sites(flags, tests, _COMPRESSION)
        first_member.create(home, host, sites)
        return
    if backup is None:
        initial = first_member.render_initial(home, sites)
        is_same = _has_same_settings(home.file, initial, compares_rules=rules is not None)
        fix = "change its sites with `neurocache ctl config push FILE`"
    else:
        is_same = first_member.was_restored_from(values["node.data_dir"], backup)
        fix = "restore on an empty host"
    if not is_same:
        raise home.make_member_error(values, fix)
    home.resume(values, host)


def _adopt(args: list[str], port: int, host: str) -> Home:
    """Convert the node that `serve` runs with these options, unless it is a member already."""
    flags, file = read_flags(args)
    # The options of the first run, such as `--origin`, are now in the cluster configuration.
    named = file or os.environ.get(CONFIG_VARIABLE)
    files = (Path(named),) if named else default_files(os.environ, Path.cwd())
    known = next(filter(Path.is_file, files), None)
    if known is not None and (values := load_values(known, {}))["cluster.managed_ca"]:
        check_data_format(values["node.data_dir"])
        home = Home(known.absolute(), values["node.data_dir"], {}, port)
        home.resume(values, host)
        return home
    loaded = load_config(flags, os.environ, config_file=file)
    check_data_format(loaded.config.node.data_dir)
    home = Home.of_node(loaded, port)
    first_member.adopt(home, host or _find_own_host(), loaded, render_sites(flags))
    return home


def _start(home: Home) -> None:
    service = Service(home.file)
    service.start()
    status = service.wait_for(lambda status: status["ready"], START_S)
    if status is None:
        raise StartError(
            f"the node did not become ready within {START_S:.0f} s", hint=service.log_hint
        )
    service.print_delegation()
    service.print_certificates(homes.find_own_address(service.values).host)
    _print_join_commands(service, _MEMBERS_WANTED - len(get_store(status)["members"]))


def _has_same_settings(file: Path, text: str, *, compares_rules: bool = True) -> bool:
    """Whether the shared sections of the file have the settings in `text`.

    Without `compares_rules`, only the hosts and origins of sites count, because a second site test
    could have another result.
    """
    try:
        shared, _ = extract_shared(file.read_text("utf-8"))
        saved = {name: table for name, table in tomllib.loads(shared).items() if table}
    except ValueError:
        return False
    wanted = tomllib.loads(text)
    if not compares_rules:
        for settings in (saved, wanted):
            sites = settings.get("site", ())
            settings["site"] = [(site.get("hosts"), site.get("origins")) for site in sites]
    return saved == wanted


def _print_join_commands(service: Service, count: int) -> None:
    values = service.values
    if count < 1:
        return
    names = ("ca", "certificate", "key")
    tls = make_client_context(TlsFiles(*(values[f"cluster.tls_{n}_file"] for n in names)))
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

"""`neurocache up`: this machine as the first of a CDN, and a line for each of the next two.

Owns the group's beginning: its authority, and its first configuration. Given again with the same
words, it starts the node if that does not run, and prints new lines.
"""

from __future__ import annotations

import ipaddress
import shutil
import socket
from typing import TYPE_CHECKING, Final

from neuro.cli import exit_codes
from neuro.cli.ctl.inviting import describe_end, invite
from neuro.cli.local.words import OwnOption, Usage
from neuro.cli.machine import home as homes
from neuro.cli.machine.home import PLACE_OPTIONS, PORT, PORT_COUNT, Home, Settings, quote
from neuro.cli.machine.service import Service, stop_idle_node
from neuro.cli.messages import print_warnings
from neuro.cli.store_link import StoreLink
from neuro.cli.words import refuse_words
from neuro.cluster.enrolment.doorkeeper import MEMBER_DAYS
from neuro.cluster.log.membership_record import MembershipRecord
from neuro.cluster.trust import ca
from neuro.config.revision import is_shared
from neuro.errors import StartError
from neuro.units import format_address

if TYPE_CHECKING:
    from collections.abc import Sequence

USAGE: Final = Usage(
    "up",
    "Make this machine the first of a CDN: https for your sites, and lines for the next machines",
    (
        OwnOption(
            "--site", "a host, or several with commas, and its origin; repeatable", "HOST=URL"
        ),
        *PLACE_OPTIONS,
    ),
    (
        "neurocache up --region eu --site www.example.org=https://origin.example.org",
        "neurocache up --zone cdn.example.org --site www.example.org=https://origin.example.org",
        "neurocache up --site example.org,www.example.org=http://10.0.0.9 --cache-size 50GiB",
    ),
)
START_S: Final = 300.0
"""The first start reserves the cache's room on the disk."""
_MEMBERS_WANTED: Final = 3
_LINK_MS: Final = 20_000
_FIRST_NAME: Final = "first.toml"
_FIRST_HEAD: Final = """\
# The configuration for all machines. A change counts after `neurocache ctl config push FILE`
"""
_FAR_AWAY: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))


def main(words: Sequence[str]) -> int:
    """Runs the command; the exit code."""
    sites, others = _take_sites(words)
    given, others = USAGE.take(others)
    if not sites:
        refuse_words("which site is to be served?", USAGE.examples[0])
    home = Home.find(others, given.get("--port", str(PORT)))
    host = homes.read_host(given["--address"]) if "--address" in given else ""
    return homes.tell_failures(lambda: _bring_up(home, host, sites))


def _bring_up(home: Home, host: str, sites: str) -> int:
    shared = {path: text for path, text in home.given.items() if is_shared(path)}
    if shared.setdefault("https.certificates", "acme") == "acme":
        shared.setdefault("https.redirect", "true")
    first = _FIRST_HEAD + homes.render(shared) + sites
    if (values := home.read_member()) is None:
        _found(home, host or _find_own_host(), shared, sites, first)
    elif (file := values["cluster.initial_config"]) is None or file.read_text("utf-8") != first:
        raise home.refuse_anew(values, "change its sites with `neurocache ctl config push FILE`")
    else:
        home.go_on(values, host)
    service = Service(home.file)
    service.start()
    status = service.wait_for(lambda status: status["ready"], START_S)
    if status is None:
        raise StartError("the node does not get ready", hint=service.log_hint)
    service.tell_of_zone()
    service.tell_of_https(homes.find_own_address(service.values).host)
    _print_lines(service, _MEMBERS_WANTED - len(status["store"]["members"]))
    return exit_codes.OK


def _found(home: Home, host: str, shared: Settings, sites: str, first: str) -> None:
    """Writes all that node 1 needs."""
    settings = {path: text for path, text in home.make_settings(host).items() if path not in shared}
    config = homes.check(settings | shared, sites)
    stop_idle_node(home.file)
    homes.probe(config)
    home.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    place = home.tls.ca.parent
    shutil.rmtree(place, ignore_errors=True)  # of a try that has made no node
    ca.init_authority(place)
    files = ca.issue_node(place, 1, hosts=(host,), days=MEMBER_DAYS)
    files.certificate.replace(home.tls.certificate)
    files.key.replace(home.tls.key)
    first_file = home.file.with_name(_FIRST_NAME)
    homes.write_file(first_file, first.encode(), 0o600)  # secrets may be written into it
    settings |= {"cluster.shared_config": "true", "cluster.initial_config": str(first_file)}
    # A record without peers permits the first start to bootstrap the cluster.
    MembershipRecord(config.cluster.name, 1).save(home.data_dir)
    home.write("up", settings, 1, f"1={format_address(host, home.port)}/{home.port + 1}")


def _print_lines(service: Service, count: int) -> None:
    values = service.values
    if count < 1:
        return
    names = ("ca", "certificate", "key")
    tls = ca.make_client_context(ca.TlsFiles(*(values[f"cluster.tls_{n}_file"] for n in names)))
    link = StoreLink([values["cluster.client_bind"]], timeout_ms=_LINK_MS, tls=tls)
    tokens = [invite(link) for _ in range(count)]
    own = homes.find_own_address(values)
    print(
        f"\nother machines reach this one at {own.host}: open TCP ports {own.port} to "
        f"{own.port + PORT_COUNT - 1} between all of them.\nEach line lets one machine in, once, "
        f"until {describe_end(tokens[0])}; keep them as secret as a password:\n"
    )
    # What this machine needed to be let to listen, the others need too.
    flag = " --insecure" if values["node.insecure"] else ""
    for token in tokens:
        print(f"neurocache join {token.to_text()}{flag}")


def _take_sites(words: Sequence[str]) -> tuple[str, list[str]]:
    """Each `--site` as TOML, and the other words."""
    sites, others, rest = "", list[str](), list(words)
    while rest:
        name, equals, value = (word := rest.pop(0)).partition("=")
        if name != "--site" or not (equals or rest):
            others.append(word)
            continue
        hosts, _, origin = (value if equals else rest.pop(0)).partition("=")
        if not hosts or not origin:
            refuse_words("`--site` takes a host and its origin", USAGE.examples[0])
        names = ", ".join(map(quote, hosts.split(",")))
        sites += f"\n[[site]]\nhosts = [{names}]\norigins = [{quote(origin)}]\n"
    return sites, others


def _find_own_host() -> str:
    """The address from which this machine speaks to the world; no packet is sent for that."""
    for family, far in _FAR_AWAY:
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((far, 9))
                host: str = probe.getsockname()[0]
        except OSError:
            continue
        if not ipaddress.ip_address(host).is_global:
            text = "if other machines are outside its network, begin anew with `--address HOST`"
            print_warnings([f"{host} is a private address: {text}"])
        return host
    raise StartError("this machine has no route to the world", hint="--address HOST")

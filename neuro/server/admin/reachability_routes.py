"""Admin endpoint that reports what a node knows about the route from visitors to a site.

The node makes no request to the site's public address: from inside a network, neither success nor
failure would show what visitors get. web/src/logic/reachability.ts derives the next steps.
"""

import asyncio
import errno
import ipaddress
import os
import socket
import sys
from typing import Annotated, Final, TypedDict

from neuro.config import Config
from neuro.config.sections.https import (
    LOCAL_CA_FILE,
    certificate_names,
    select_acme_names,
    should_redirect_to_https,
)
from neuro.edge.api.parameters import Site
from neuro.edge.api.routing import Access, ApiError, IsOperator, Json, Router
from neuro.edge.origins.resolver import list_addresses
from neuro.server.admin.dependencies import Services
from neuro.util.listener import is_local_address
from neuro.util.own_command import format_program

LOOKUPS_MAX: Final = 5
_HTTP_PORT: Final = 80

router = Router()


class ListenAddress(TypedDict):
    """An address on which the node accepts clients."""

    address: str
    port: int
    is_loopback: bool


class HostAddress(TypedDict):
    """An address of a site's host, according to the node's resolver."""

    address: str
    is_own: Annotated[bool, "Whether an interface of the node's host has it"]
    is_global: bool


class PublicHost(TypedDict):
    """A host that the configured ACME server could certify."""

    name: str
    addresses: Annotated[list[HostAddress], "Empty for a wildcard, or if the lookup fails"]


class StartCommand(TypedDict):
    """The command line of a node."""

    program: Annotated[str, "Quoted for a shell"]
    arguments: list[str]


class Reachability(TypedDict):
    """The settings and DNS records that decide whether clients can reach a site on this node."""

    listeners: Annotated[list[ListenAddress], "`edge.bind` comes first"]
    public_hosts: Annotated[list[PublicHost], "The first 5"]
    has_proxy: Annotated[bool, "Whether `edge.trusted_proxies` is set"]
    redirects_to_https: bool
    needs_dns_challenge: Annotated[bool, "Whether ACME would have to certify a wildcard"]
    may_bind_low_ports: bool
    ca_file: Annotated[str, "The certificate of the node's own CA"]
    config_file: str | None
    command: Annotated[
        StartCommand | None, "Null under systemd, in a container, or without the operator's rights"
    ]


@router.route("GET", "/api/v1/site/reachability", Access.READ, errors={404: "Site not found"})
async def get_reachability(
    services: Services, is_operator: IsOperator, site: Site = ""
) -> Json[Reachability]:
    """Get the node's listeners, and look up the hosts of a site."""
    if (found := services.edge.sites.describe(site)) is None:
        raise ApiError(404, f"site `{site}` does not exist on this node", "no_site")
    loaded = services.reloader.loaded
    config, hosts = loaded.config, [host for host in found["hosts"] if host != "*"]
    names = select_acme_names(hosts, config.https.acme_directory)[:LOOKUPS_MAX]
    report: Reachability = {
        "listeners": [
            {"address": str(each), "port": each.port, "is_loopback": each.is_loopback}
            for each in (services.identity.edge_address, *config.edge.extra_binds)
        ],
        "public_hosts": await asyncio.gather(*map(_look_up, names)),
        "has_proxy": bool(config.edge.trusted_proxies),
        "redirects_to_https": should_redirect_to_https(config.https),
        "needs_dns_challenge": await asyncio.to_thread(_has_public_wildcard, config),
        "may_bind_low_ports": _may_bind_low_ports(),
        "ca_file": str(config.node.data_dir.absolute() / LOCAL_CA_FILE),
        "config_file": str(loaded.file) if loaded.file else None,
        "command": _find_command() if is_operator else None,
    }
    return Json(report)


async def _look_up(name: str) -> PublicHost:
    found = [] if "*" in name else await list_addresses(name.strip("[]"))
    addresses: list[HostAddress] = [
        {
            "address": each,
            "is_own": is_local_address(each),
            "is_global": ipaddress.ip_address(each).is_global,
        }
        for each in found
    ]
    return {"name": name, "addresses": addresses}


def _has_public_wildcard(config: Config) -> bool:
    names = [name for name in certificate_names(config.https.names, config.sites) if "*" in name]
    return bool(select_acme_names(names, config.https.acme_directory))


def _may_bind_low_ports() -> bool:
    """Whether the process may bind port 80. The probe does not keep another server from it."""
    try:
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.bind(("127.0.0.1", _HTTP_PORT))
    except OSError as error:
        return error.errno != errno.EACCES
    return True


def _find_command() -> StartCommand | None:
    # The systemd unit, the container image and `node.user` all set this variable.
    if "STATE_DIRECTORY" in os.environ:
        return None
    return {"program": format_program(), "arguments": sys.argv[1:]}

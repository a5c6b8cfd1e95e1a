"""`neurocache join TOKEN`: add this host to a cluster.

The command first queries the join endpoint and checks this host, and only then redeems the token,
so a port conflict or a wrong clock does not use the token up. The node's private key is saved
before the cluster first sees its public key, so an interrupted command can be repeated.
"""

from __future__ import annotations

import asyncio
import ipaddress
import sys
import time
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cli import exit_codes
from neuro.cli.ctl.join_tokens import format_expiry
from neuro.cli.local.config_loading import ACCEPT_SERVE_OPTIONS
from neuro.cli.setup import install_layout as homes
from neuro.cli.setup.install_layout import PORT, PORT_COUNT, AddressOption, Home, PortOption
from neuro.cli.setup.service_launcher import Service, get_store, stop_unit
from neuro.cli.typer_extensions import App, fail
from neuro.cluster.join.join_protocol import JoinResponse, NoResponse, encode_request, send_request
from neuro.cluster.join.join_token import (
    PREFIX,
    REISSUE_HINT,
    JoinError,
    JoinToken,
    derive_token_id,
)
from neuro.cluster.lifecycle.standalone_reset import discard_log, has_unused_log
from neuro.cluster.pki.ca import encode_key, read_key
from neuro.config.revision import is_shared
from neuro.edge.peers.round_trips import measure_round_trips
from neuro.engine.settings import OriginSettings
from neuro.raft import Options
from neuro.util import file_status
from neuro.util.deadlines import scale_deadline
from neuro.util.units import format_address, format_count, parse_address

if TYPE_CHECKING:
    from neuro.cli.node_status import Status

CONTACT_S: Final = scale_deadline(15.0)
"""If no leader has contacted the node by then, its ports are probably blocked."""
JOIN_S: Final = 300.0
_ORIGINS_CHECKED_MAX: Final = 32
_REDEEMED_FILE_NAME: Final = "join-token-id"
"""File next to the key that holds the ID of the redeemed join token. The ID is not secret."""

app = App()


@app.command(
    "join",
    context_settings=ACCEPT_SERVE_OPTIONS,
    examples=["join nc1_... --region us", "join - --cache-size 50GiB < token"],
)
def join(
    *,
    args: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="TOKEN",
            help="Join token printed by `neurocache up` or `neurocache ctl join-token create`. "
            "`-` reads it from stdin, which hides it from other users of this host.",
        ),
    ] = None,
    address: AddressOption = None,
    port: PortOption = PORT,
) -> None:
    """Add this host to a cluster with a join token, and install the service.

    Also accepts the per-node options of `neurocache serve`, such as `--region` or `--cache-size`.
    If the command is interrupted, run it again with the same token.
    """
    args = list(args or ())
    at = next((at for at, arg in enumerate(args) if arg.startswith(PREFIX)), 0)
    if not args or (args[at].startswith("-") and args[at] != "-"):
        fail("missing join token", REISSUE_HINT)
    text = args.pop(at)
    home = Home.find(args, port)
    for path in filter(is_shared, home.given):
        message = f"cannot set `{path}` for one node: it is part of the cluster configuration"
        fail(message, "neurocache ctl config push FILE")
    host = "" if address is None else homes.read_host(address)
    if text == "-":  # Accept the token alone, or the whole join command.
        text = next((arg for arg in sys.stdin.readline().split() if arg.startswith(PREFIX)), "")
    with homes.reporting_errors():
        _join(home, host, JoinToken.from_text(text))


def _join(home: Home, host: str, token: JoinToken) -> None:
    replaces = 0
    if (values := home.read_member(is_joining=True)) is None:
        replaces = _redeem(home, host, token)
    else:
        redeemed = values["cluster.tls_key_file"].with_name(_REDEEMED_FILE_NAME)
        token_id = derive_token_id(token.secret)
        if not file_status.exists(redeemed) or redeemed.read_text("ascii") != token_id:
            raise home.make_member_error(values, "use this join token on another host")
        home.resume(values, host)
    service = Service(home.file)
    service.start()
    node, own = service.values["node.id"], homes.find_own_address(service.values)
    if service.wait_for(_has_leader, CONTACT_S) is None:
        print(
            f"the cluster has not reached this host yet; open TCP ports {own.port} to "
            f"{own.port + PORT_COUNT - 1} on {own.host} to the other nodes",
            file=sys.stderr,
        )
    status = service.wait_for(lambda status: _has_joined(status, replaces), JOIN_S)
    if status is None:
        message = f"node {node} has not joined after {JOIN_S:.0f} s and is still trying"
        fail(message, service.log_hint, exit_codes.TIMEOUT)
    # If this host fails, `ctl members replace` needs the region from its report.
    service.wait_for(lambda status: not status.get("report_pending"), CONTACT_S)
    kinds = {each["node"]: each["kind"] for each in get_store(status)["members"]}
    print(f"node {node} is a {kinds[node]} in a cluster of {format_count(len(kinds), 'member')}")
    if replaces:
        print(f"node {replaces} was removed; delete its DNS records and wipe its disk")
    if values is None and (count := status["cache"]["objects"]):
        print(f"warmed the cache with {count} of the most popular objects")
    if sum(kind != "learner" for kind in kinds.values()) == 2:
        print("with two voters, the cluster loses quorum if either fails; add a third node")
    _warn_about_unreachable_origins(status)
    service.print_delegation(removed=replaces)
    service.print_certificates(own.host)


def _warn_about_unreachable_origins(status: Status) -> None:
    origins = [OriginSettings(origin["url"]) for origin in status["origins"][:_ORIGINS_CHECKED_MAX]]
    addresses = {
        origin.url: format_address(origin.host, origin.port)
        for origin in origins
        if origin.uses_tcp
    }
    for url, round_trip_s in asyncio.run(measure_round_trips(addresses)).items():
        if round_trip_s is None:
            print(
                f"warning: this host cannot connect to the origin {url}, so it will fetch through "
                "other nodes; check the origin's address and firewall",
                file=sys.stderr,
            )


def _redeem(home: Home, host: str, token: JoinToken) -> int:
    """Redeem the token and write the node's files. Return the ID of the replaced node, or 0."""
    tls = home.tls
    home.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not file_status.exists(tls.key):
        homes.write_file(tls.key, encode_key(ec.generate_private_key(ec.SECP256R1())), 0o600)
    key = read_key(tls.key)
    seen = _send_join_request(token, key, op="inspect")
    seen.check_clock()
    # Behind NAT, only the other side knows this host's public address.
    is_public = ipaddress.ip_address(seen.own_host).is_global
    host = host or (seen.own_host if is_public else homes.read_host(seen.fields["observed_host"]))
    settings = home.make_settings(host)
    config = homes.check(settings)
    stop_unit(home.file)
    homes.probe(config)

    raft, client = (format_address(host, port) for port in (home.port, home.port + 1))
    response = _send_join_request(token, key, op="redeem", raft=raft, client=client)
    redeemed = response.fields
    print(
        f"the cluster at {token.endpoint} registered this host as node {redeemed['node']} at {host}"
    )
    if has_unused_log(home.data_dir):
        discard_log(home.data_dir)
        print("deleted the Raft log of the standalone node, which had no keys or sites")
    homes.write_file(tls.ca, response.ca_certificate.public_bytes(Encoding.PEM), 0o644)
    homes.write_file(tls.certificate, redeemed["certificate"].encode(), 0o644)
    homes.write_file(
        tls.key.with_name(_REDEEMED_FILE_NAME), derive_token_id(token.secret).encode(), 0o644
    )
    settings |= {path: redeemed["options"][path] for path in ("cluster.name", "cluster.transport")}
    settings["cluster.join"] = "true"
    peers = ",".join(_format_peer(*member) for member in redeemed["members"])
    home.write("join", settings, redeemed["node"], peers)
    return int(redeemed["replaces"])


def _send_join_request(
    token: JoinToken, key: ec.EllipticCurvePrivateKey, **fields: Any
) -> JoinResponse:
    request = encode_request(fields, key, token.secret)
    try:
        return asyncio.run(send_request(token.endpoint, request, token.ca_hash))
    except NoResponse as error:
        if time.time() <= token.expires_at_s:
            raise
        text = f"the join token expired at {format_expiry(token)}, and {error.message}"
        raise JoinError(text, hint=REISSUE_HINT) from error


def _format_peer(node: int, address: str) -> str:
    raft, _, client = address.partition(" ")
    return f"{node}={raft}/{parse_address(client).port}" if client else f"{node}={raft}"


def _has_leader(status: Status) -> bool:
    """Whether the node knows a leader.

    Raises:
        JoinError: The node was removed from the cluster.
    """
    if "store_removed" in get_store(status)["reasons"]:
        hint = (
            "stop the node, delete its configuration and data, and join with a new token: "
            f"{REISSUE_HINT}"
        )
        raise JoinError(f"node {status['id']} was removed from the cluster", hint=hint)
    return bool(get_store(status)["leader"])


def _has_joined(status: Status, replaces: int) -> bool:
    """Whether the node is ready, and has a vote unless the cluster has all its voters."""
    kinds = {each["node"]: each["kind"] for each in get_store(status)["members"]}
    own = kinds.get(int(status["id"]))
    is_full = sum(kind != "learner" for kind in kinds.values()) >= Options().voter_count_max
    is_placed = own is not None and (own != "learner" or is_full) and replaces not in kinds
    return bool(
        _has_leader(status) and is_placed and status["ready"] and get_store(status)["ready"]
    )

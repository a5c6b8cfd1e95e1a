"""`neurocache join TOKEN`: this machine as one more node of a CDN.

Owns the order: look, check this machine, and only then take the invitation, so that a port in use
or a wrong clock spends none. The machine's key is made here and kept before it is first named, so
the same command goes on wherever it was cut off.
"""

from __future__ import annotations

import asyncio
import ipaddress
import sys
import time
from typing import TYPE_CHECKING, Any, Final

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cli import exit_codes
from neuro.cli.ctl.inviting import describe_end
from neuro.cli.local.words import Usage
from neuro.cli.machine import home as homes
from neuro.cli.machine.home import PLACE_OPTIONS, PORT, PORT_COUNT, Home
from neuro.cli.machine.service import Service, Status, stop_idle_node
from neuro.cli.messages import print_error
from neuro.cli.words import refuse_words
from neuro.cluster.enrolment.knock import Answer, NoAnswer, ask_door, write_knock
from neuro.cluster.enrolment.token import INVITE, PREFIX, EnrolmentError, Token, name_invitation
from neuro.cluster.trust.ca import encode_key, read_key
from neuro.config.revision import is_shared
from neuro.raft import Options
from neuro.units import format_address, parse_address

if TYPE_CHECKING:
    from collections.abc import Sequence

USAGE: Final = Usage(
    "join [TOKEN]",
    "Add this machine to a CDN, with the line that `up` or `ctl members invite` has printed.\n"
    "`-` reads the token from standard input, where other users of the machine do not see it",
    PLACE_OPTIONS,
    ("neurocache join nc1_... --region us", "neurocache join - --cache-size 50GiB < token"),
)
HEARD_S: Final = 15.0
"""A group that can reach a machine has done so by then."""
JOIN_S: Final = 300.0
_TAKEN_NAME: Final = "invitation"
"""Beside the key: the name of the invitation that made this node, which is no secret."""


def main(words: Sequence[str]) -> int:
    """Runs the command; the exit code."""
    given, others = USAGE.take(words)
    at = next((at for at, word in enumerate(others) if word.startswith(PREFIX)), 0)
    if not others or (others[at].startswith("-") and others[at] != "-"):
        refuse_words("the token is missing", INVITE)
    text = others.pop(at)
    home = Home.find(others, given.get("--port", str(PORT)))
    for path in filter(is_shared, home.given):
        refuse_words(f"`{path}` is the same on all machines", "neurocache ctl config push FILE")
    host = homes.read_host(given["--address"]) if "--address" in given else ""
    if text == "-":  # the token, or the whole line that was printed
        text = next((w for w in sys.stdin.readline().split() if w.startswith(PREFIX)), "")
    return homes.tell_failures(lambda: _join(home, host, Token.from_text(text)))


def _join(home: Home, host: str, token: Token) -> int:
    replaces = 0
    if (values := home.read_member()) is None:
        replaces = _enrol(home, host, token)
    else:
        taken = values["cluster.tls_key_file"].with_name(_TAKEN_NAME)
        if not taken.exists() or taken.read_text("ascii") != name_invitation(token.secret):
            raise home.refuse_anew(values, "this line is for another one")
        home.go_on(values, host)
    service = Service(home.file)
    service.start()
    node, own = service.values["node.id"], homes.find_own_address(service.values)
    if service.wait_for(_has_heard, HEARD_S) is None:
        print(
            f"the group has not reached this machine yet: open TCP ports {own.port} to "
            f"{own.port + PORT_COUNT - 1} of {own.host} for the others",
            file=sys.stderr,
        )
    status = service.wait_for(lambda status: _has_joined(status, replaces), JOIN_S)
    if status is None:
        print_error(f"node {node} has not joined yet, and goes on trying", service.log_hint)
        return exit_codes.TIMEOUT
    kinds = {each["node"]: each["kind"] for each in status["store"]["members"]}
    print(f"node {node} is a {kinds[node]}, one of {len(kinds)} members")
    if replaces:
        print(f"node {replaces} is removed: take it out of the DNS, and wipe its disk")
    if values is None and (count := status["cache"]["objects"]):
        print(f"it has {count} of the objects that are asked for most")
    if sum(kind != "learner" for kind in kinds.values()) == 2:
        print("two votes can not spare one: add a third machine, or `ctl members invite --witness`")
    service.tell_of_zone(removed=replaces)
    service.tell_of_https(own.host)
    return exit_codes.OK


def _enrol(home: Home, host: str, token: Token) -> int:
    """Takes the invitation and writes all that the node needs; whose place it takes."""
    tls = home.tls
    home.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not tls.key.exists():
        homes.write_file(tls.key, encode_key(ec.generate_private_key(ec.SECP256R1())), 0o600)
    key = read_key(tls.key)
    seen = _knock(token, key, op="look")
    seen.check_clock()
    # Behind a router, only the other side knows the address at which this machine is reached.
    is_public = ipaddress.ip_address(seen.own_host).is_global
    host = host or (seen.own_host if is_public else homes.read_host(seen.fields["seen"]))
    is_witness = seen.fields["witness"]
    settings = home.make_settings(host, is_witness=is_witness)
    config = homes.check(settings if is_witness else settings | {"cluster.shared_config": "true"})
    stop_idle_node(home.file)
    homes.probe(config)

    raft, client = (format_address(host, port) for port in (home.port, home.port + 1))
    answer = _knock(token, key, op="take", raft=raft, client=client)
    taken = answer.fields
    print(f"the group at {token.door} knows this machine as node {taken['node']}, at {host}")
    homes.write_file(tls.ca, answer.authority.public_bytes(Encoding.PEM), 0o644)
    homes.write_file(tls.certificate, taken["certificate"].encode(), 0o644)
    homes.write_file(tls.key.with_name(_TAKEN_NAME), name_invitation(token.secret).encode(), 0o644)
    settings |= {path: taken["options"][path] for path in ("cluster.name", "cluster.transport")}
    settings["cluster.join"] = "true"
    settings["cluster.witness" if is_witness else "cluster.shared_config"] = "true"
    peers = ",".join(_format_peer(*member) for member in taken["members"])
    home.write("join", settings, taken["node"], peers)
    return int(taken["replaces"])


def _knock(token: Token, key: ec.EllipticCurvePrivateKey, **fields: Any) -> Answer:
    knock = write_knock(fields, key, token.secret)
    try:
        return asyncio.run(ask_door(token.door, knock, token.authority))
    except NoAnswer as error:
        if time.time() <= token.ends_s:
            raise
        text = f"this invitation has ended at {describe_end(token)}, and {error.message}"
        raise EnrolmentError(text, hint=INVITE) from error


def _format_peer(node: int, address: str) -> str:
    raft, _, client = address.partition(" ")
    return f"{node}={raft}/{parse_address(client).port}" if client else f"{node}={raft}"


def _has_heard(status: Status) -> bool:
    """Whether somebody leads.

    Raises:
        EnrolmentError: this node is no member any more.
    """
    if "store_removed" in status["store"]["reasons"]:
        hint = f"stop it, remove its settings and data, and join anew: {INVITE}"
        raise EnrolmentError(f"node {status['id']} was removed from the group", hint=hint)
    return bool(status["store"]["leader"])


def _has_joined(status: Status, replaces: int) -> bool:
    """Ready, and with its vote where there is one to be had."""
    kinds = {each["node"]: each["kind"] for each in status["store"]["members"]}
    own = kinds.get(int(status["id"]))
    is_full = sum(kind != "learner" for kind in kinds.values()) >= Options().voter_count_max
    is_placed = own is not None and (own != "learner" or is_full) and replaces not in kinds
    return bool(_has_heard(status) and is_placed and status["ready"] and status["store"]["ready"])

"""`neurocache ctl members invite | uninvite`: one line for a new machine, and no more of them.

Owns their words. The secret is drawn here and goes to standard output alone: no member learns it.
"""

from __future__ import annotations

import json
import sys
import time
from typing import TYPE_CHECKING

from neuro.cli import exit_codes
from neuro.cli.admin_client import fetch
from neuro.cli.ctl.words import duration_ms, open_link
from neuro.cli.rows import print_one
from neuro.errors import AdminError
from neuro.units import parse_address

if TYPE_CHECKING:
    import argparse

    from neuro.cli.ctl.words import Verbs
    from neuro.cli.store_link import StoreLink
    from neuro.cluster.enrolment.token import Token


def add_verbs(members: Verbs) -> None:
    """Adds the verbs to the group `members`."""
    verb = members.add("invite", run_invite, "print one line that lets one machine join, once")
    verb.add_argument("--witness", action="store_true", help="it votes and keeps no data")
    add_valid_option(verb)
    members.add("uninvite", run_uninvite, "withdraw every line that has not made a member yet")


def add_valid_option(verb: argparse.ArgumentParser) -> None:
    """When an invitation ends."""
    verb.add_argument(
        "--valid",
        metavar="DURATION",
        type=duration_ms,
        default="1h",
        help="how long the line can be used (default: 1h)",
    )


def invite(link: StoreLink, **wanted: int) -> Token:
    """A new invitation; `wanted` are arguments of the operation `invite`.

    Raises:
        ClientError: see `neuro.cluster.client.errors`.
    """
    from neuro.cluster.enrolment import token  # noqa: PLC0415 (loads cryptography)

    secret = token.draw_secret()
    made = link.write("invite", invitation=token.name_invitation(secret), **wanted)
    door, authority = parse_address(made["door"]), bytes.fromhex(made["authority"])
    return token.Token(door, authority, secret, made["ends_s"])


def describe_end(token: Token) -> str:
    """For people."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(token.ends_s))


def run_invite(options: argparse.Namespace, replaces: int = 0) -> int:
    """`members invite`, and `members replace OLD`."""
    is_witness = not replaces and options.witness
    valid_s = options.valid // 1_000
    token = invite(open_link(options), witness=is_witness, replaces=replaces, valid_s=valid_s)
    if options.output in ("json", "jsonl"):
        print_one(options.output, (), {"token": token.to_text(), "ends_s": token.ends_s})
        return exit_codes.OK
    print(
        f"on the new machine, once, until {describe_end(token)}; keep it as secret as a password:",
        file=sys.stderr,
    )
    print(f"neurocache join {token.to_text()}")
    return exit_codes.OK


def tell_of_glue(options: argparse.Namespace, leaving: int) -> None:
    """What the parent zone must not say any more, if the node of this machine has a zone."""
    if options.own_admin is None:
        return
    try:
        _, body = fetch(options.own_admin, "/api/v1/status", timeout_ms=options.timeout)
        nodes = json.loads(body)["dns"]["nodes"]
    except (AdminError, ValueError, KeyError, TypeError):
        return
    for node in nodes:
        if node["node"] == leaving and node["is_server"]:
            print(
                f"at the parent zone, remove the name server {node['name']}, or what you "
                f"call it there, before its address {', '.join(node['addresses'])} is given back: "
                "whoever gets it could answer for the zone. `neurocache doctor` says what to add",
                file=sys.stderr,
            )


def run_uninvite(options: argparse.Namespace) -> int:
    """`members uninvite`."""
    print_one(options.output, ("withdrawn",), open_link(options).write("uninvite"))
    return exit_codes.OK

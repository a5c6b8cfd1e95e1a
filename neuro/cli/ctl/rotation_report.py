"""What `ctl` tells the operator about the secrets of a removed member, and about their rotation."""

import sys
import time
from typing import TYPE_CHECKING, Any, Final

from neuro.cli.output_formats import escape
from neuro.kvstore.client_protocol.errors import ClientError

if TYPE_CHECKING:
    from neuro.kvstore.client.blocking import BlockingClient

_NAMES_SHOWN_MAX: Final = 10
_RETRY_S: Final = 0.2


def describe_secrets(client: BlockingClient, node: int) -> list[str]:
    """Return the lines that name the secrets on a member's disk. Call it before the removal."""
    try:
        held = client.call("secret_names")
    except ClientError as error:
        return [f"Cannot list the secrets of node {node}: {error.message}"]
    items = ["the node's token, if other nodes or applications share it"]
    if held["certificates"]:
        items.append(f"the private keys of the certificates for {_join(held['certificates'])}")
    if held["acme_account"]:
        items.append("the ACME account key")
    if held["files"]:
        items.append(f"the passwords and keys in {_join(held['files'])}")
    items.append("credentials in the configuration text and in your own keys in the KV store")
    lines = [
        f"Unless you wipe the disk of node {node}, replace these secrets, which it holds:",
        *(f"  - {item}" for item in items),
    ]
    return lines + describe_clients(held)


def describe_clients(held: dict[str, Any]) -> list[str]:
    """Return the line that names the client certificates that a CA rotation ends, if any."""
    if not held["clients"]:
        return []
    fix = "Issue new ones with `neurocache ctl ca issue --client NAME`."
    return [f"A new CA invalidates the client certificates of {_join(held['clients'])}. {fix}"]


def finish_removal(client: BlockingClient, node: int, secrets: list[str]) -> None:
    """Wait for the rotation that follows a removal, and print its result and `secrets`."""
    try:
        result = rotate(client, if_due=True)
    except ClientError as error:
        outcome = f"Cannot confirm that the cluster has rotated its keys: {error.message}"
    else:
        outcome = describe_rotation(result)
    print_report([f"Node {node} was removed. {outcome}", *secrets])


def rotate(client: BlockingClient, *, if_due: bool) -> dict[str, Any]:
    """Run the `rotate` operation, retrying while a membership change is in progress."""
    deadline_s = time.monotonic() + client.timeout_ms / 1_000
    while True:
        try:
            return client.call("rotate", if_due=if_due)
        except ClientError as error:
            if error.remote_code != "change_pending" or time.monotonic() >= deadline_s:
                raise
        time.sleep(_RETRY_S)


def describe_rotation(result: dict[str, Any]) -> str:
    """Describe the result of the `rotate` operation."""
    if result["waiting_for"]:
        nodes = ", ".join(map(str, result["waiting_for"]))
        return (
            f"It still holds the cluster's CA key: the CA is rotated once node {nodes} has "
            "registered its key."
        )
    if result["managed_ca"]:
        return "The cluster has a new CA and new session ticket keys, and no unused join tokens."
    return "The cluster has new session ticket keys. Your own CA is unchanged."


def print_report(lines: list[str]) -> None:
    """Print lines on stderr, which keeps stdout parseable."""
    for line in lines:
        print(line, file=sys.stderr)


def _join(names: list[str]) -> str:
    shown = ", ".join(escape(name.encode()) for name in names[:_NAMES_SHOWN_MAX])
    more = len(names) - _NAMES_SHOWN_MAX
    return f"{shown} and {more} more" if more > 0 else shown

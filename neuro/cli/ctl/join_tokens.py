"""`neurocache ctl join-token`: create and revoke the tokens that admit new nodes.

The secret is generated here and printed only on stdout. No member ever stores it.
"""

import shlex
import sys
import time
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli.ctl.kv_connection_options import Cluster
from neuro.cli.ctl.options import Output
from neuro.cli.option_value_parsers import duration, duration_ms
from neuro.cli.output_formats import print_one
from neuro.cli.typer_extensions import App

if TYPE_CHECKING:
    from neuro.cluster.join.join_token import JoinToken
    from neuro.kvstore.client.blocking import BlockingClient

DEFAULT_TTL_MS: Final = duration("1h")

Ttl = Annotated[
    int,
    typer.Option(
        "--ttl", metavar="DURATION", parser=duration_ms, help="How long the join token is valid."
    ),
]

app = App()
tokens = app.group("join-token", "Create and revoke tokens that let new nodes join the cluster.")


def create_token(client: BlockingClient, **arguments: int) -> JoinToken:
    """Register a new join token; `arguments` are those of the `join_token_create` operation."""
    from neuro.cluster.join import join_token as token  # noqa: PLC0415 (imports cryptography)

    secret = token.generate_secret()
    made = client.call("join_token_create", token_id=token.derive_token_id(secret), **arguments)
    return token.JoinToken.from_registration(secret, made)


def format_expiry(token: JoinToken) -> str:
    """Format the time at which a token expires."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(token.expires_at_s))


def print_join_command(output: str, token: JoinToken, *, region: str | None = None) -> None:
    """Print the command for the new host on stdout, and the instructions on stderr."""
    if output in ("json", "jsonl"):
        print_one(
            output,
            (),
            {"token": token.to_text(), "expires_at_s": token.expires_at_s, "region": region},
        )
        return
    print(
        f"Run this on the new host. It works once, until {format_expiry(token)}. "
        "Treat it like a password:",
        file=sys.stderr,
    )
    options = ("--region", region) if region else ()
    print(shlex.join(("neurocache", "join", token.to_text(), *options)))


@tokens.command(
    "create",
    examples=["ctl join-token create", "ctl join-token create --ttl 10m"],
)
def create(*, ttl_ms: Ttl = DEFAULT_TTL_MS, cluster: Cluster, output: Output) -> None:
    """Print a join command that adds one host to the cluster."""
    token = create_token(cluster.connect(), replaces=0, ttl_s=ttl_ms // 1_000)
    print_join_command(output, token)


@tokens.command("revoke", examples=["ctl join-token revoke"])
def revoke(*, cluster: Cluster, output: Output) -> None:
    """Revoke all join tokens that have not added a member yet."""
    print_one(output, ("revoked",), cluster.connect().call("join_token_revoke"))

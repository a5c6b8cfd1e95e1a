"""The key-value commands of `neurocache ctl`: keys, transactions, watches and leases."""

import itertools
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.ctl.kv_connection_options import Cluster, ClusterOptions
from neuro.cli.ctl.options import JsonOption, Output, OutputOption, choose_output
from neuro.cli.error_output import print_error
from neuro.cli.option_value_parsers import duration_ms, whole_number
from neuro.cli.output_formats import print_one, print_rows
from neuro.cli.typer_extensions import App, require_one_of
from neuro.kvstore.client_protocol.errors import ClientError, InvalidRequest, KeyNotFound
from neuro.kvstore.client_protocol.json_bytes import parse_bytes
from neuro.kvstore.client_protocol.request_limits import check_value

PAGE_SIZE: Final = 500
RECORD: Final = ("key", "value", "mod_revision", "version", "lease")
WRITTEN: Final = ("revision",)


def _number_option(name: str, metavar: str, text: str) -> Any:
    return typer.Option(name, metavar=metavar, parser=whole_number, help=text, show_default=False)


Key = Annotated[str, typer.Argument(metavar="KEY", help="Key, as UTF-8 text.")]
LeaseId = Annotated[int, typer.Argument(metavar="LEASE", parser=whole_number, help="Lease ID.")]
IsPrefix = Annotated[bool, typer.Option("--prefix", help="Select all keys that start with KEY.")]
KeysOnly = Annotated[bool, typer.Option("--keys", help="List only the keys, without values.")]
Lease = Annotated[int, _number_option("--lease", "ID", "Delete the key when this lease ends.")]
Limit = Annotated[int, _number_option("--limit", "N", "List at most N keys. Default: all.")]
Revision = Annotated[
    int, _number_option("--revision", "N", "Read the state at revision N. Default: the latest.")
]

app = App()


def _read_value(text: str | None) -> bytes:
    if text == "-":
        return check_value(sys.stdin.buffer.read())
    if text is None:
        # An empty value must be explicit: `''`, or `-` with nothing on stdin.
        data = b"" if sys.stdin.isatty() else sys.stdin.buffer.read()
        if not data:
            raise InvalidRequest("missing value: pass it after the key, or on stdin")
        return check_value(data)
    return check_value(text.encode(errors="surrogateescape"))


@app.command(
    "put",
    examples=[
        "ctl put config/color blue",
        "ctl put photo - < photo.jpg",
        "ctl put lock/a me --lease 83",
    ],
)
def put(
    *,
    key: Key,
    value: Annotated[
        str | None,
        typer.Argument(metavar="[VALUE]", help="Value. If it is `-` or omitted, read stdin."),
    ] = None,
    lease: Lease = 0,
    cluster: Cluster,
    output: Output,
) -> None:
    """Set a key and print the new revision."""
    response = cluster.connect().call("put", key=key, lease=lease, value=_read_value(value))
    print_one(output, WRITTEN, response)


@app.command(
    "get",
    examples=["ctl get config/color", "ctl get photo > copy.jpg", "ctl get config/color --json"],
)
def get(
    *,
    key: Key,
    local: Annotated[
        bool, typer.Option("--local", help="Read the member's own state, which may be stale.")
    ] = False,
    is_prefix: IsPrefix = False,
    limit: Limit = 0,
    keys_only: KeysOnly = False,
    revision: Revision = 0,
    cluster: Cluster,
    output_format: OutputOption = None,
    as_json: JsonOption = False,
) -> None:
    """Print the value of a key.

    Prints the raw bytes, even on a terminal, unless you choose an output format. With `--prefix`,
    it works like `scan`. Exits with code 3 if the key does not exist.
    """
    output = choose_output(output_format=output_format or "plain", as_json=as_json)
    if is_prefix:
        _print_records(output, _scan(cluster, key, limit, revision, keys_only=keys_only), keys_only)
        return
    if revision:
        # A key sorts before all other keys that start with it.
        record = next(_scan(cluster, key, 1, revision, keys_only=keys_only), {})
        if record.get("key") != key:
            raise KeyNotFound(f"key not found at revision {revision}", remote_code="not_found")
    else:
        record = cluster.connect().call("get", key=key, local=local)
    if output != "plain":
        print_one(output, RECORD, record)
        return
    sys.stdout.buffer.write(parse_bytes(record, "value") or b"")
    if sys.stdout.isatty():
        sys.stdout.buffer.write(b"\n")


@app.command("del", examples=["ctl del config/color", "ctl del config/ --prefix"])
def delete(*, key: Key, is_prefix: IsPrefix = False, cluster: Cluster, output: Output) -> None:
    """Delete a key, or all keys with a prefix."""
    client, deleted, has_more = cluster.connect(), 0, True
    response: dict[str, Any] = {}
    while has_more:
        response = client.call("delete", key=key, prefix=is_prefix)
        deleted += response["deleted"]
        has_more = response["more"]
    row = {"deleted": deleted, "revision": response["revision"]}
    print_one(output, ("deleted", "revision"), row)


@app.command(
    "cas",
    examples=[
        "ctl kv cas lock/a me --absent",
        "ctl kv cas config/color red --expect blue",
        "ctl kv cas config/color red --revision 7",
    ],
)
def compare_and_swap(
    *,
    key: Key,
    value: Annotated[str, typer.Argument(metavar="VALUE", help="New value; `-` reads stdin.")],
    expect: Annotated[
        str | None, typer.Option("--expect", metavar="VALUE", help="Expect this current value.")
    ] = None,
    revision: Annotated[
        int | None, _number_option("--revision", "N", "Expect this `mod_revision`.")
    ] = None,
    absent: Annotated[
        bool, typer.Option("--absent", help="Expect that the key does not exist.")
    ] = False,
    lease: Lease = 0,
    cluster: Cluster,
    output: Output,
) -> None:
    """Set a key only if it is in the expected state (compare-and-swap).

    Pass exactly one of `--expect`, `--revision` and `--absent`. Exits with code 6 if the comparison
    fails.
    """
    require_one_of({"--expect": expect, "--revision": revision, "--absent": absent})
    arguments: dict[str, Any] = {"value": _read_value(value)}
    if expect is not None:
        arguments["expected"] = expect.encode(errors="surrogateescape")
    else:
        arguments["expected_revision"] = revision or 0
    print_one(output, WRITTEN, cluster.connect().call("cas", key=key, lease=lease, **arguments))


@app.command(
    "txn",
    examples=[
        "ctl kv txn transfer.json",
        """ctl kv txn - <<< '{"then": [{"op": "put", "key": "a", "value": "1"}]}'""",
    ],
)
def transaction(
    *,
    file: Annotated[
        str, typer.Argument(metavar="[FILE]", help="JSON file; `-` reads stdin.")
    ] = "-",
    cluster: Cluster,
    output: Output,
) -> None:
    """Run a transaction from a JSON file.

    The file contains an object with the lists `compares`, `then` and `else`; see
    docs/reference/kv-api.md. Exits with code 6 if a comparison fails, after running `else`.
    """
    try:
        document = json.loads(sys.stdin.read() if file == "-" else Path(file).read_text())
    except (OSError, ValueError) as error:
        raise InvalidRequest(f"cannot read a transaction from `{file}`: {error}") from error
    if not isinstance(document, dict) or set(document) - {"compares", "then", "else"}:
        raise InvalidRequest(
            "invalid transaction: expected a JSON object with `compares`, `then` and `else`"
        )
    response = cluster.connect().call("txn", **document)
    if output in ("json", "jsonl"):
        print_one(output, (), response)
    else:
        print("then" if response["succeeded"] else "else", response["revision"])
        print_rows(output, ("exists", "value", "deleted", "version"), response["results"])
    if not response["succeeded"]:
        raise typer.Exit(exit_codes.COMPARE_FAILED)


@app.command(
    "scan",
    examples=[
        "ctl kv scan config/ -o table",
        "ctl kv scan --keys",
        "ctl kv scan --limit 10 -o jsonl",
    ],
)
def scan(
    *,
    prefix: Annotated[
        str, typer.Argument(metavar="[PREFIX]", help="Key prefix. Default: all keys.")
    ] = "",
    limit: Limit = 0,
    keys_only: KeysOnly = False,
    revision: Revision = 0,
    cluster: Cluster,
    output: Output,
) -> None:
    """List the keys with a prefix, in order and at a single revision."""
    _print_records(output, _scan(cluster, prefix, limit, revision, keys_only=keys_only), keys_only)


def _print_records(output: str, records: Iterator[dict[str, Any]], keys_only: bool) -> None:
    columns = ("key", "value") if output == "plain" else RECORD
    print_rows(output, ("key",) if keys_only else columns, records)


def _scan(
    cluster: ClusterOptions, prefix: str, limit: int, revision: int, *, keys_only: bool
) -> Iterator[dict[str, Any]]:
    client, after, left = cluster.connect(), "", limit or sys.maxsize
    while left:
        page = client.call(
            "scan", prefix=prefix, after=after, limit=min(left, PAGE_SIZE), revision=revision,
            keys_only=keys_only,
        )  # fmt: skip
        yield from page["items"]
        left -= len(page["items"])
        if not page["more"]:
            return
        revision, after = page["revision"], page["items"][-1]["key"]


@app.command(
    "watch",
    examples=["ctl kv watch config/ --prefix", "ctl kv watch config/color --from 7 -o jsonl"],
)
def watch(
    *,
    key: Key,
    is_prefix: IsPrefix = False,
    first: Annotated[
        int, _number_option("--from", "N", "Start at revision N. Default: the next change.")
    ] = 0,
    count: Annotated[
        int, _number_option("--count", "N", "Exit after N changes. Default: run until Ctrl-C.")
    ] = 0,
    cluster: Cluster,
    output: Output,
) -> None:
    """Print changes to a key as they happen.

    If a member fails, the watch resumes on another one without losing or repeating a change.
    """

    def report(error: ClientError) -> None:
        print_error(f"{error.message}; the watch resumes when a member responds")

    changes = cluster.connect().watch(key, prefix=is_prefix, from_revision=first, on_outage=report)
    streaming = "jsonl" if output in ("json", "jsonl") else "plain"
    columns = ("revision", "kind", "key", "value")
    print_rows(streaming, columns, itertools.islice(changes, count or None))


@app.command("compact", examples=["ctl kv compact 1000"])
def compact(
    *,
    revision: Annotated[
        int,
        typer.Argument(metavar="REVISION", parser=whole_number, help="Revision to compact up to."),
    ],
    cluster: Cluster,
    output: Output,
) -> None:
    """Discard the history of changes up to a revision."""
    print_one(output, ("compacted",), cluster.connect().call("compact", revision=revision))


leases = app.group("lease", "Manage leases, which delete their keys when they expire.")


@leases.command("grant", examples=["ctl kv lease grant 30s"])
def grant_lease(
    *,
    ttl_ms: Annotated[
        int, typer.Argument(metavar="DURATION", parser=duration_ms, help="TTL, such as `30s`.")
    ],
    cluster: Cluster,
    output: Output,
) -> None:
    """Create a lease and print its ID."""
    columns = ("lease",) if output == "plain" else ("lease", "ttl_ms")
    print_one(output, columns, cluster.connect().call("lease_grant", ttl_ms=ttl_ms))


@leases.command("keepalive", examples=["ctl kv lease keepalive 83"])
def renew_lease(*, lease: LeaseId, cluster: Cluster, output: Output) -> None:
    """Renew a lease once, for its full TTL."""
    print_one(output, ("lease", "ttl_ms"), cluster.connect().call("lease_keepalive", lease=lease))


@leases.command("revoke", examples=["ctl kv lease revoke 83"])
def revoke_lease(*, lease: LeaseId, cluster: Cluster, output: Output) -> None:
    """End a lease and delete its keys."""
    print_one(output, ("lease", "deleted"), cluster.connect().call("lease_revoke", lease=lease))


@leases.command("show", examples=["ctl kv lease show 83 --json"])
def show_lease(*, lease: LeaseId, cluster: Cluster, output: Output) -> None:
    """Show the remaining time and the keys of a lease."""
    columns = ("lease", "ttl_ms", "left_ms", "keys")
    print_one(output, columns, cluster.connect().call("lease_show", lease=lease))


@leases.command("list", examples=["ctl kv lease list"])
def list_leases(*, cluster: Cluster, output: Output) -> None:
    """List all leases."""
    found = cluster.connect().call("lease_list")["leases"]
    print_rows(output, ("lease",), [{"lease": lease} for lease in found])

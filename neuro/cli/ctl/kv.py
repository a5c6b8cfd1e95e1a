"""The key-value commands of `neurocache ctl`: put, get, del and watch."""

import itertools
import shlex
import sys
from collections.abc import Iterator
from typing import Annotated, Any, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.ctl.confirmation import require_confirmation
from neuro.cli.ctl.kv_connection_options import ClusterOptions, Store
from neuro.cli.ctl.options import JsonOption, Output, OutputOption, choose_output
from neuro.cli.error_output import print_error
from neuro.cli.option_value_parsers import whole_number
from neuro.cli.output_formats import print_one, print_rows
from neuro.cli.typer_extensions import App, fail
from neuro.kvstore.client_protocol.errors import ClientError, InvalidRequest, KeyNotFound
from neuro.kvstore.client_protocol.json_bytes import parse_bytes
from neuro.kvstore.client_protocol.request_limits import check_value

PAGE_SIZE: Final = 500
RECORD: Final = ("key", "value", "mod_revision", "version", "lease")


def _number_option(name: str, metavar: str, text: str) -> Any:
    return typer.Option(name, metavar=metavar, parser=whole_number, help=text, show_default=False)


Key = Annotated[str, typer.Argument(metavar="KEY", help="Key, as UTF-8 text.")]
IsPrefix = Annotated[bool, typer.Option("--prefix", help="Select all keys that start with KEY.")]
KeysOnly = Annotated[bool, typer.Option("--keys", help="List only the keys, without values.")]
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
        "ctl put config/color red --if-value blue",
    ],
)
def put(
    *,
    key: Key,
    value: Annotated[
        str | None,
        typer.Argument(metavar="[VALUE]", help="Value. If it is `-` or omitted, read stdin."),
    ] = None,
    if_value: Annotated[
        str | None,
        typer.Option("--if-value", metavar="VALUE", help="Write only if the key has this value."),
    ] = None,
    if_revision: Annotated[
        int | None,
        _number_option(
            "--if-revision", "N", "Write only if `mod_revision` is N. 0 means that the key is new."
        ),
    ] = None,
    cluster: Store,
    output: Output,
) -> None:
    """Set a key and print the new revision.

    With a condition, this is a compare-and-swap, which exits with code 6 if the comparison fails.
    """
    if if_value is not None and if_revision is not None:
        fail("`--if-value` and `--if-revision` cannot be combined")
    condition: dict[str, Any] = {}
    if if_value is not None:
        condition["expected"] = if_value.encode(errors="surrogateescape")
    if if_revision is not None:
        condition["expected_revision"] = if_revision
    op = "cas" if condition else "put"
    response = cluster.connect().call(op, key=key, value=_read_value(value), **condition)
    print_one(output, ("revision",), response)


@app.command(
    "get",
    examples=[
        "ctl get config/color",
        "ctl get photo > copy.jpg",
        "ctl get config/ --prefix -o table",
    ],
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
    cluster: Store,
    output_format: OutputOption = None,
    as_json: JsonOption = False,
) -> None:
    """Print the value of a key.

    Prints the raw bytes, even on a terminal, unless you choose an output format. Exits with code 3
    if the key does not exist.

    With `--prefix`, list the keys in order and at a single revision. An empty KEY lists all keys.
    """
    output = choose_output(output_format=output_format or "plain", as_json=as_json)
    if is_prefix:
        columns = ("key", "value") if output == "plain" else RECORD
        records = _scan(cluster, key, limit, revision, keys_only=keys_only)
        print_rows(output, ("key",) if keys_only else columns, records)
        return
    if revision:
        # A key sorts before all other keys that start with it.
        record = next(_scan(cluster, key, 1, revision, keys_only=keys_only), {})
        if record.get("key") != key:
            raise KeyNotFound(f"key not found at revision {revision}", remote_code="not_found")
    else:
        record = _read(cluster, key, is_local=local)
    if output != "plain":
        print_one(output, RECORD, record)
        return
    sys.stdout.buffer.write(parse_bytes(record, "value") or b"")
    if sys.stdout.isatty():
        sys.stdout.buffer.write(b"\n")


def _read(cluster: ClusterOptions, key: str, *, is_local: bool) -> dict[str, Any]:
    try:
        return cluster.connect().call("get", key=key, local=is_local)
    except KeyNotFound as error:
        fix = f"to create it, run `neurocache ctl put {shlex.quote(key)} VALUE`"
        fail(error.message, fix, exit_codes.NOT_FOUND)


@app.command("del", examples=["ctl del config/color", "ctl del config/ --prefix"])
def delete(
    *,
    key: Key,
    is_prefix: IsPrefix = False,
    is_confirmed: Annotated[
        bool, typer.Option("--yes", help="Delete all keys with an empty prefix without a prompt.")
    ] = False,
    cluster: Store,
    output: Output,
) -> None:
    """Delete a key, or all keys with a prefix."""
    if is_prefix and not key and not is_confirmed:  # A script's variable may be unset.
        require_confirmation("an empty prefix selects all keys", "Delete them?", undone="deleted")
    client, deleted, has_more = cluster.connect(), 0, True
    response: dict[str, Any] = {}
    while has_more:
        response = client.call("delete", key=key, prefix=is_prefix)
        deleted += response["deleted"]
        has_more = response["more"]
    row = {"deleted": deleted, "revision": response["revision"]}
    print_one(output, ("deleted", "revision"), row)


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
    examples=["ctl watch config/ --prefix", "ctl watch config/color --from 7 -o jsonl"],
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
    cluster: Store,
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

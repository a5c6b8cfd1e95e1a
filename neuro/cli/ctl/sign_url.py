"""`neurocache ctl site sign-url`: create a signed URL. It does not contact a node."""

import time
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import quote, urlsplit

import typer

from neuro.cli.option_value_parsers import duration, duration_ms
from neuro.cli.typer_extensions import App, fail
from neuro.errors import ConfigError

_MS_PER_S: Final = 1_000

app = App()


@app.command(
    "sign-url",
    examples=[
        "ctl site sign-url http://cdn.example.org/video.mp4 --key-id k1 --key-file k1.key",
        "ctl site sign-url http://example.org/v/a.m3u8 --prefix /v/ --key-id k1 --key-file k1.key",
    ],
)
def sign_url(
    *,
    url: Annotated[str, typer.Argument(metavar="URL", help="URL to sign.")],
    key_id: Annotated[
        str, typer.Option("--key-id", metavar="ID", help="The `id` of a `[[site.signed.key]]`.")
    ],
    key_file: Annotated[
        Path, typer.Option("--key-file", metavar="FILE", help="File with that key's secret.")
    ],
    expires_ms: Annotated[
        int,
        typer.Option(
            "--expires", metavar="DURATION", parser=duration_ms, help="How long the URL is valid."
        ),
    ] = duration("1h"),
    prefix: Annotated[
        str | None,
        typer.Option("--prefix", metavar="PATH", help="Sign all URLs below this path."),
    ] = None,
) -> None:
    """Print a signed URL for a site that has `[site.signed]`."""
    from neuro.config.secret import read_secret  # noqa: PLC0415 (slow to import)
    from neuro.edge.sites.signed_urls import sign  # noqa: PLC0415

    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or not parts.path:
        text = f"invalid URL `{url}`: expected a scheme, a host and a path"
        fail(text, "http://cdn.example.org/video.mp4")
    if prefix is not None and not (
        prefix.startswith("/") and prefix.endswith("/") and parts.path.startswith(prefix)
    ):
        fail(f"invalid prefix `{prefix}`: expected the start of the URL's path, ending in `/`")
    try:
        secret = read_secret(key_file)
    except ConfigError as error:
        fail(error.message)
    target = parts.path + (f"?{parts.query}" if parts.query else "")
    default_port = 443 if parts.scheme == "https" else 80
    port = "" if parts.port in (None, default_port) else f":{parts.port}"
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    authority = f"{host}{port}".lower()
    signed = sign(
        secret.reveal().encode("ascii"),
        key_id,
        authority.encode("ascii"),
        quote(target, safe="/?&=%~!$'()*+,;:@-._").encode("ascii"),
        int(time.time()) + expires_ms // _MS_PER_S,
        prefix=None if prefix is None else prefix.encode("ascii"),
    )
    print(f"{parts.scheme}://{authority}{signed.decode('ascii')}")

"""The script with which a page of the node repeats the navigation that it has replaced.

Each such page has one version for each `Mode`. zig/src/rules/access/navigation_retry.zig selects
the version, and explains why a plain reload is not always safe.
"""

from __future__ import annotations

import base64
import enum
import hashlib
from typing import Final


class Mode(enum.StrEnum):
    """How the request may be repeated. A page has it in `data-retry` of its root element."""

    RELOAD = "reload"
    SANDBOX = "sandbox"
    NEVER = "never"


RETRY_SCRIPT: Final = (
    "function retry(){var mode=document.documentElement.dataset.retry,"
    'url=location.href.split("#")[0];if(mode=="reload")location.reload();if(mode=="sandbox")'
    'location.replace(url+(url.indexOf("?")<0?"?":"&")+"neurocache_retry"+location.hash)}'
)
"""Defines `retry()`. Unlike the `Refresh` header, it preserves the URL's fragment.

`neurocache_retry` mirrors `parameter` in zig/src/rules/access/navigation_retry.zig.
"""


def render_head(mode: Mode, title: str) -> str:
    """Return the HTML up to the page's content."""
    # Over plain HTTP, the retry page needs the referrer even if a header rule withholds it.
    referrer = '<meta name="referrer" content="same-origin">' if mode is Mode.SANDBOX else ""
    return (
        f'<!doctype html><html lang="en" data-retry="{mode}"><meta charset="utf-8">{referrer}'
        '<meta name="viewport" content="width=device-width"><link rel="icon" href="data:,">'
        f'<meta name="color-scheme" content="light dark"><title>{title}</title>\n'
        '<main style="font:1.1em/1.5 system-ui,sans-serif;max-width:32em;margin:15vh auto;'
        f'padding:1em"><h1>{title}</h1>\n'
    )


def make_security_policy(script: str) -> str:
    """Return a Content-Security-Policy that permits only inline styles and this inline script."""
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    policy = "default-src 'none'; img-src data:; style-src 'unsafe-inline'"
    return f"{policy}; script-src 'sha256-{digest}'"

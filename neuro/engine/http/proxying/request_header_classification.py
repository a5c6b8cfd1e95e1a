"""Classes of request header names. Wraps zig/src/http/proxying/header_classes.zig."""

from __future__ import annotations

from typing import cast

from neuro.native import call_caching_rule


def is_proxy_header(name: bytes) -> bool:
    """Whether a request header may only be set by a trusted proxy, such as `X-Forwarded-For`."""
    return cast("bool", call_caching_rule("is_proxy_header", name))


def identifies_client(name: bytes) -> bool:
    """Whether a request header identifies the client by address, user name or credentials."""
    return cast("bool", call_caching_rule("identifies_client", name))

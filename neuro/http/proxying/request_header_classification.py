"""Classes of request header names. Wraps zig/src/http/proxying/header_classes.zig."""

from __future__ import annotations

from functools import lru_cache
from typing import Final, cast

from neuro.http.proxying.cookie_header_wildcards import is_listed
from neuro.native import call_caching_rule

ADDRESSES: Final[frozenset[bytes]] = frozenset(call_caching_rule("address_headers"))
"""Headers in which a proxy passes on the address of its client."""


def is_internal(name: bytes) -> bool:
    """Whether a request header is internal to gateways or frameworks, and not sent by clients."""
    return cast("bool", call_caching_rule("is_internal_header", name))


def is_proxy_header(name: bytes) -> bool:
    """Whether a request header may only be set by a trusted proxy, such as `X-Forwarded-For`."""
    return cast("bool", call_caching_rule("is_proxy_header", name))


def identifies_client(name: bytes) -> bool:
    """Whether a request header identifies the client by address, user name or credentials."""
    return cast("bool", call_caching_rule("identifies_client", name))


def is_ignored_header(name: bytes) -> bool:
    """Whether a request header is known not to affect the response, which can then be shared."""
    return cast("bool", call_caching_rule("is_ignored_header", name))


@lru_cache(maxsize=256)  # Clients of one kind all send the same headers.
def unkeyed_names(names: tuple[bytes, ...], ignored: tuple[bytes, ...] = ()) -> frozenset[bytes]:
    """Return the request header names that might affect the response because they are not ignored.

    Args:
        names: Lowercase names of the request's headers.
        ignored: Additional lowercase names that the operator ignores; `*` matches any characters.
    """
    found = call_caching_rule("unkeyed_names", names)
    return frozenset(name for name in found if not is_listed(name, ignored))

"""Creation of signed URLs, which the engine verifies in zig/src/rules/access/signed_url.zig.

A signed URL has these extra parameters: `nc_expires` (Unix seconds), `nc_key` (the secret's name),
optionally `nc_prefix` to cover a directory, and finally `nc_signature`. The signature is an
unpadded base64url HMAC-SHA256 of these lines: "neurocache-url-v1", authority, path (or prefix),
query without those parameters (empty with a prefix), expiry and key name.

The module uses only the standard library, because `neurocache ctl site sign-url` imports it.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from typing import Final

PARAMETERS: Final = (b"nc_expires", b"nc_key", b"nc_prefix", b"nc_signature")
_VERSION: Final = b"neurocache-url-v1"


def sign(
    secret: bytes,
    key_id: str,
    authority: bytes,
    target: bytes,
    expires_s: int,
    *,
    prefix: bytes | None = None,
) -> bytes:
    """Append an expiry time and an HMAC signature to a request target.

    Args:
        authority: Lowercase host, with the port unless it is 80.
        expires_s: Unix time after which the URL is invalid.
        prefix: If given, the signature covers every path below it. It must start and end with `/`.
    """
    path, _, query = strip(target).partition(b"?")
    covered, signed_query = (path, query) if prefix is None else (prefix, b"")
    parameters = [b"nc_expires=%d" % expires_s, b"nc_key=" + key_id.encode("ascii")]
    if prefix is not None:
        parameters.append(b"nc_prefix=" + prefix)
    signature = compute_signature(
        secret, authority, covered, signed_query, b"%d" % expires_s, key_id
    )
    parameters.append(b"nc_signature=" + signature)
    return path + b"?" + b"&".join([query, *parameters] if query else parameters)


def strip(target: bytes) -> bytes:
    """Remove the signature parameters from a request target."""
    path, mark, query = target.partition(b"?")
    kept = [part for part in query.split(b"&") if part.partition(b"=")[0] not in PARAMETERS]
    return path + mark + b"&".join(kept) if any(kept) else path


def compute_signature(
    secret: bytes, authority: bytes, path: bytes, query: bytes, expires: bytes, key_id: str
) -> bytes:
    text = b"\n".join((_VERSION, authority, path, query, expires, key_id.encode("latin-1")))
    digest = hmac.new(secret, text, hashlib.sha256).digest()
    return base64.urlsafe_b64encode(digest).rstrip(b"=")

"""Creation and verification of signed URLs, which are checked before the cache lookup.

A signed URL has these extra parameters: `nc_expires` (Unix seconds), `nc_key` (the secret's name),
optionally `nc_prefix` to cover a directory, and finally `nc_signature`. The signature is an
unpadded base64url HMAC-SHA256 of these lines: "neurocache-url-v1", authority, path (or prefix),
query without those parameters (empty with a prefix), expiry and key name.

The module uses only the standard library, because `neurocache ctl sign-url` imports it.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

PARAMETERS: Final = (b"nc_expires", b"nc_key", b"nc_prefix", b"nc_signature")
_VERSION: Final = b"neurocache-url-v1"
_EXPIRES_DIGITS_MAX: Final = 12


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


def find_signature_error(
    secrets: Mapping[str, bytes],
    authority: bytes,
    target: bytes,
    now_s: int,
    normalize: Callable[[bytes], bytes],
) -> str | None:
    """Verify a signed URL; return a reason such as `signature-expired`, or None if it is valid.

    Args:
        secrets: Signing secrets by name.
        normalize: Returns the most lenient interpretation of a path, which a prefix must also
            cover.
    """
    path, _, query = target.partition(b"?")
    found: dict[bytes, bytes] = {}
    for part in query.split(b"&"):
        name, _, value = part.partition(b"=")
        if name in PARAMETERS:
            if name in found:
                return "signature-malformed"
            found[name] = value
    if b"nc_signature" not in found:
        return "signature-missing"
    expires = found.get(b"nc_expires", b"")
    secret = secrets.get(found.get(b"nc_key", b"").decode("latin-1"))
    if secret is None or not expires.isdigit() or len(expires) > _EXPIRES_DIGITS_MAX:
        return "signature-malformed"
    covered, signed_query = path, strip(target).partition(b"?")[2]
    prefix = found.get(b"nc_prefix")
    if prefix is not None:
        if not prefix.startswith(b"/") or not prefix.endswith(b"/"):
            return "signature-malformed"
        covered, signed_query = prefix, b""
    key_id = found[b"nc_key"].decode("latin-1")
    signature = compute_signature(secret, authority, covered, signed_query, expires, key_id)
    if not hmac.compare_digest(signature, found[b"nc_signature"]):
        return "signature-wrong"
    if prefix is not None and not (
        path.startswith(prefix) and normalize(path).startswith(normalize(prefix))
    ):
        return "signature-wrong"
    return "signature-expired" if int(expires) < now_s else None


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

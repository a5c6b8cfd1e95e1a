"""Diagnosis of a bucket origin for `neurocache doctor`.

It sends a signed request for an object that does not exist. Only a bucket that accepts the key, the
region and the time responds with `NoSuchKey`.
"""

from __future__ import annotations

import contextlib
import http.client
import os
import re
import socket
import ssl
import time
from email.utils import mktime_tz, parsedate_tz
from typing import TYPE_CHECKING, Final

from neuro.cli.local.config_loading import TIMEOUT_MS
from neuro.edge.origins.bucket import encode_bucket
from neuro.native import call_caching_rule

if TYPE_CHECKING:
    from neuro.config.sites.bucket import Credentials
    from neuro.engine.settings import OriginSettings

SKEW_S_MAX: Final = 900
"""S3 rejects a signature whose time differs more from its own."""
_BODY_BYTES_MAX: Final = 8_192
_MISSING_KEY: Final = "neurocache-doctor.missing"
_FIX_CREDENTIALS: Final = "correct it in `bucket.credentials_file`"
# Garage has one code for several causes, so its messages are matched too.
_CAUSES: Final = (
    (rb"InvalidAccessKeyId|Forbidden: No such key", "unknown access key ID", _FIX_CREDENTIALS),
    (rb"SignatureDoesNotMatch|Invalid signature", "wrong secret access key", _FIX_CREDENTIALS),
    (rb"ExpiredToken|InvalidToken", "expired or invalid session token", _FIX_CREDENTIALS),
    (
        rb"AuthorizationHeaderMalformed|PermanentRedirect|InvalidRegion",
        "wrong region",
        "set `bucket.region` and `origins` to the bucket's region",
    ),
    (rb"NoSuchBucket", "the bucket does not exist", "correct `bucket.name`"),
    (rb"AccessDenied", "access denied", "allow `s3:GetObject` and `s3:ListBucket` for this key"),
)


def diagnose(origin: OriginSettings, credentials: Credentials) -> tuple[str, str] | None:
    """Return the problem with a bucket and its fix, or None if the bucket accepts requests."""
    key, now_s = (origin.bucket.prefix + _MISSING_KEY).encode(), int(time.time())
    bucket = encode_bucket(origin, credentials)
    request = call_caching_rule("sign_s3_request", bucket, b"GET", key, b"", now_s)
    try:
        status, date, body = send_request(origin, request)
    except (OSError, http.client.HTTPException) as error:
        return f"request failed: {error}", "check `origins` and the TLS settings"
    if (parsed := parsedate_tz(date)) and (skew_s := abs(mktime_tz(parsed) - now_s)) > SKEW_S_MAX:
        return f"the clock differs from the bucket's by {skew_s} s", "synchronize it with NTP"
    code = call_caching_rule("find_s3_error_code", body).decode()
    if code == "NoSuchKey":
        return None
    response = f"{status} {code}".strip()
    for pattern, problem, fix in _CAUSES:
        if re.search(pattern, body):
            return f"{problem} ({response})", fix
    return f"unexpected response ({response})", "check that `origins` is an S3 API endpoint"


def send_request(origin: OriginSettings, request: bytes) -> tuple[int, str, bytes]:
    """Send a request, and return the status, the `Date` header and the start of the body."""
    timeout_s = TIMEOUT_MS / 1_000
    with contextlib.ExitStack() as stack:
        if origin.socket is None:
            address = (origin.host, origin.port)
            stream = stack.enter_context(socket.create_connection(address, timeout_s))
        else:
            stream = stack.enter_context(socket.socket(socket.AF_UNIX))
            stream.settimeout(timeout_s)
            stream.connect(origin.socket.path)
        if origin.is_tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.set_ciphers("DEFAULT:@SECLEVEL=1")  # The engine judges the keys' strength.
            stream = context.wrap_socket(stream, server_hostname=origin.server_name)
            _verify_like_the_engine(stack.enter_context(stream), origin)
        stream.sendall(request)
        response = stack.enter_context(http.client.HTTPResponse(stream))
        response.begin()
        return response.status, response.getheader("Date", ""), response.read(_BODY_BYTES_MAX)


def _verify_like_the_engine(stream: ssl.SSLSocket, origin: OriginSettings) -> None:
    """Raise `ssl.SSLError` unless the engine would trust the origin's certificate."""
    # `SSLSocket` has a public method for this only from Python 3.13.
    received = stream._sslobj.get_unverified_chain()  # type: ignore[attr-defined]
    chain = [ssl.PEM_cert_to_DER_cert(each.public_bytes()) for each in received or ()]
    name = origin.server_name.encode("idna")
    file = os.fsencode(origin.tls_ca_file) if origin.tls_ca_file else None
    if (reason := call_caching_rule("find_origin_distrust", chain, name, file)) is not None:
        raise ssl.SSLError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {reason.decode()}")

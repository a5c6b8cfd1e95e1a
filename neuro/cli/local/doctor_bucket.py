"""Diagnosis of a bucket origin for `neurocache doctor`.

It sends a signed request for an object that does not exist. Only a bucket that accepts the key, the
region and the time responds with `NoSuchKey`.
"""

from __future__ import annotations

import asyncio
import re
import time
from email.utils import mktime_tz, parsedate_tz
from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.cli.local.config_loading import TIMEOUT_MS
from neuro.edge.origins.bucket import describe_bucket
from neuro.edge.origins.direct_request import send_directly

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
    bucket = describe_bucket(origin, credentials)
    request = calls.sign_s3_request(bucket, b"GET", key, b"", now_s)
    try:
        sending = send_directly(origin, request, _BODY_BYTES_MAX)
        received = asyncio.run(asyncio.wait_for(sending, TIMEOUT_MS / 1_000))
    except OSError as error:
        reason = str(error) or "timed out"
        return f"request failed: {reason}", "check `origins` and the TLS settings"
    body = bytes(received.body)
    date = (received.headers.get(b"date") or b"").decode("latin-1")
    if (parsed := parsedate_tz(date)) and (skew_s := abs(mktime_tz(parsed) - now_s)) > SKEW_S_MAX:
        return f"the clock differs from the bucket's by {skew_s} s", "synchronize it with NTP"
    code = calls.find_s3_error_code(body).decode()
    if code == "NoSuchKey":
        return None
    response = f"{received.status} {code}".strip()
    for pattern, problem, fix in _CAUSES:
        if re.search(pattern, body):
            return f"{problem} ({response})", fix
    return f"unexpected response ({response})", "check that `origins` is an S3 API endpoint"

"""Schema of `[site.bucket]`, and the reader of its credentials file."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from neuro.config.option_declaration import FileUse, option
from neuro.config.secret import Secret
from neuro.config.sites.conditions import KeyProblem
from neuro.config.sites.site_value_types import BUCKET_NAME, KEY_PREFIX, OBJECT_KEY
from neuro.config.value_types import BOOLEAN, PATH
from neuro.errors import ConfigError
from neuro.util import file_status

CREDENTIALS_BYTES_MAX: Final = 8_192
_ASSIGNMENT: Final = re.compile(
    r"""^[ \t]*aws_(access_key_id|secret_access_key|session_token)"""
    r"""[ \t]*=[ \t]*(["']?)([!-~]*)\2[ \t\r]*$""",
    re.ASCII | re.IGNORECASE | re.MULTILINE,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketConfig:
    """Private S3 bucket: treat the origins as S3 endpoints, and sign the requests to them.

    Clients can only read the objects below `prefix`.
    """

    name: str = option(
        BUCKET_NAME,
        "Name of the bucket",
        default="",
        default_text="required, except with `virtual_hosted`",
        is_public=True,
    )
    virtual_hosted: bool = option(
        BOOLEAN,
        "Whether the origin's host name selects the bucket, as in "
        "`my-site.s3.eu-central-1.amazonaws.com`",
        default=False,
        is_public=True,
    )
    region: str = option(
        BUCKET_NAME, "Region for which requests are signed", default="us-east-1", is_public=True
    )
    credentials_file: Path | None = option(
        PATH,
        "File that sets `aws_access_key_id`, `aws_secret_access_key` and optionally "
        "`aws_session_token`. Changes apply without a reload",
        default_text="required",
        file=FileUse("watcher", is_secret=True),
        is_public=True,
    )
    prefix: str = option(
        KEY_PREFIX, "Start of every object key, such as `www/`", default="", is_public=True
    )
    index: str = option(
        OBJECT_KEY,
        "Index document for paths that end in a slash. If empty, such paths get a 404",
        default="index.html",
        is_public=True,
    )
    fallback: str = option(
        OBJECT_KEY,
        "Object below `prefix` that is served in place of a missing one, for single-page "
        "applications. It applies only if the last path segment has no dot",
        default="",
        is_public=True,
    )

    @property
    def is_enabled(self) -> bool:
        """Whether the origins are S3 endpoints."""
        return self.credentials_file is not None

    def find_errors(self) -> Iterator[KeyProblem]:
        """Yield (key, message) if the bucket is not identified or has no credentials."""
        if bool(self.name) == self.virtual_hosted:
            yield "name", "set either `name`, or `virtual_hosted = true` if it is in the host name"
        if self.credentials_file is None:
            yield "credentials_file", "required key is missing"


NO_BUCKET: Final = BucketConfig()


class Credentials(NamedTuple):
    """An S3 access key. The token is empty unless the key is temporary."""

    key_id: Secret
    secret: Secret
    token: Secret


def read_credentials(file: Path) -> Credentials:
    """Read an AWS credentials file with one profile, or the same names as environment variables.

    Raises:
        ConfigError: The file is unusable. The message never quotes its content.
    """
    try:
        if not file_status.is_file(file):  # A pipe could not be read again.
            raise ConfigError(f"`{file}` is not a file")
        with file.open("rb") as stream:
            data = stream.read(CREDENTIALS_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(f"`{file}` cannot be read: {error.strerror}") from error
    if len(data) > CREDENTIALS_BYTES_MAX:
        raise ConfigError(f"`{file}` exceeds the limit of {CREDENTIALS_BYTES_MAX} bytes")
    lines = _ASSIGNMENT.findall(data.decode("latin-1"))
    values = {name.lower(): value for name, _, value in lines}
    key_id, secret = values.get("access_key_id"), values.get("secret_access_key")
    if not key_id or not secret or len(values) < len(lines):
        raise ConfigError(
            f"`{file}` must set `aws_access_key_id` and `aws_secret_access_key` exactly once"
        )
    return Credentials(Secret(key_id), Secret(secret), Secret(values.get("session_token", "")))

"""Declaration of admin API endpoints, and the request handling that they share.

Before an operation's handler runs, this module checks permissions, validates the query parameters,
and reads and parses the body within a size limit.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Annotated, Any, Final, TypedDict

from starlette.requests import ClientDisconnect
from starlette.routing import Route

from neuro.admin.authorization import (
    error_response,
    require_local,
    require_read_access,
    require_token,
)

if TYPE_CHECKING:
    from starlette.requests import Request
    from starlette.responses import Response

    from neuro.http.bearer_auth import Tokens

EVENT_STREAM_TYPE: Final = "text/event-stream"
BODY_BYTES_MAX: Final = 65_536
DISCARDED_BYTES_MAX: Final = 64 << 20
DISCARD_TIMEOUT_S: Final = 10.0
"""Time limit for draining the body of a rejected request. Closing the connection while the client
is still sending could make it lose the error response (RFC 9112, section 9.6).
"""
_DIGITS_MAX: Final = 9
_SHOWN_LENGTH_MAX: Final = 80
_TYPE_NAMES: Final = {
    dict: "an object",
    list: "an array",
    str: "a string",
    int: "an integer",
    float: "a number",
    bool: "a boolean",
    type(None): "null",
}
_FLAGS: Final = {"": False, "0": False, "false": False, "1": True, "true": True}


class Error(TypedDict):
    """An error response."""

    code: Annotated[str, "Stable code for programs"]
    error: Annotated[str, "Message for people; may change between versions"]


def describe_json_type(value: object) -> str:
    """Return the JSON type of a parsed value for an error message, such as "an array"."""
    return _TYPE_NAMES[type(value)]


def format_value(value: object) -> str:
    """Format a value from a request for an error message, truncating long ones."""
    if isinstance(value, dict | list):
        return describe_json_type(value)
    text = json.dumps(value)
    return text if len(text) <= _SHOWN_LENGTH_MAX else f"{text[:_SHOWN_LENGTH_MAX]}..."


class _InvalidRequest(Exception):
    """An invalid query parameter or request body."""

    def __init__(self, text: str, status: int = 400) -> None:
        super().__init__(text)
        self.status = status


class Access(Enum):
    """The permission level that an admin API operation requires. The value is its display name."""

    PUBLIC = "public"
    READ = "read"
    PURGE = "purge"
    OPERATE = "operator"
    LOCAL = "local"


@dataclass(frozen=True, slots=True)
class Parameter:
    """A query parameter of an admin API operation. Its type is that of `default`."""

    name: str
    text: str
    default: bool | int | str
    minimum: int = 0
    maximum: int = 0
    """Largest value of an integer, or maximum length of a string."""
    choices: tuple[str, ...] = ()

    def parse(self, text: str | None) -> bool | int | str:
        """Parse and validate the parameter's value from the query string; None gives the default.

        Raises:
            _InvalidRequest: The value is invalid. The message says what is allowed.
        """
        if text is None:
            return self.default
        if isinstance(self.default, bool):
            if text.lower() not in _FLAGS:
                raise self._invalid(text, "1, 0, true or false")
            return _FLAGS[text.lower()]
        if isinstance(self.default, int):
            is_number = text.isascii() and text.isdecimal() and len(text) <= _DIGITS_MAX
            if not is_number or not self.minimum <= int(text) <= self.maximum:
                raise self._invalid(text, f"an integer from {self.minimum} to {self.maximum}")
            return int(text)
        if self.choices and text not in self.choices:
            raise self._invalid(text, f"one of {', '.join(self.choices)}")
        if not self.choices and len(text) > self.maximum:
            raise self._invalid(text, f"at most {self.maximum} characters")
        return text

    def _invalid(self, text: str, expected: str) -> _InvalidRequest:
        return _InvalidRequest(
            f"invalid parameter `{self.name}`: expected {expected}, got {format_value(text)}"
        )


@dataclass(frozen=True, slots=True)
class Call:
    """An authorized admin API request, with its parsed query parameters and body."""

    request: Request
    values: Mapping[str, Any]
    document: Any = None

    @property
    def actor(self) -> str:
        """The caller's name in the audit log: the word `admin`, then the client's IP address."""
        peer = self.request.client.host if self.request.client is not None else ""
        return f"admin {peer}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One admin API endpoint: an HTTP method and path, with its handler and documentation.

    `response_type` is the type of a successful response body. `errors` maps each additional HTTP
    status to the condition that causes it; these responses have an `Error` body.
    """

    path: str
    text: str
    run: Callable[[Call], Awaitable[Response]]
    method: str = "GET"
    access: Access = Access.PUBLIC
    what: str = "these requests"
    """Plural noun for these requests in authorization errors, such as "purges"."""
    code: str = "invalid"
    """Machine-readable error code for an invalid parameter or body."""
    parameters: tuple[Parameter, ...] = ()
    body: Any = None
    """Type of the JSON request body, `bytes` for a raw body, or None for no body."""
    body_bytes_max: int = BODY_BYTES_MAX
    response_type: Any = None
    status: int = 200
    media_type: str = "application/json"
    other_responses: Mapping[int, Any] = field(default_factory=dict)
    """Body types by HTTP status, for other responses whose body is not an `Error`."""
    errors: Mapping[int, str] = field(default_factory=dict)

    def authorize(self, request: Request, tokens: Tokens) -> Response | None:
        """Check the caller's permissions; return an error response, or None if authorized."""
        if self.access is Access.READ:
            return require_read_access(request, tokens)
        if self.access in (Access.PURGE, Access.OPERATE):
            is_operator = self.access is Access.OPERATE
            return require_token(request, tokens, self.what, is_operator=is_operator)
        return require_local(request, self.what) if self.access is Access.LOCAL else None


def make_routes(operations: Iterable[Operation], tokens: Tokens) -> list[Route]:
    """Build one Starlette route per path, which dispatches to the operations by HTTP method."""
    by_path: dict[str, dict[str, Operation]] = {}
    for operation in operations:
        by_path.setdefault(operation.path, {})[operation.method] = operation
    return [_make_route(path, by_method, tokens) for path, by_method in by_path.items()]


def _make_route(path: str, by_method: Mapping[str, Operation], tokens: Tokens) -> Route:

    async def handle(request: Request) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        operation = by_method[method]
        rejection = operation.authorize(request, tokens)
        if rejection is not None:
            if operation.body:
                await _discard(request.stream())
            return rejection
        query = request.query_params
        try:
            values = {each.name: each.parse(query.get(each.name)) for each in operation.parameters}
            document = await _read_document(request, operation) if operation.body else None
        except _InvalidRequest as error:
            return error_response(error.status, operation.code, str(error))
        return await operation.run(Call(request, values, document))

    return Route(path, handle, methods=list(by_method))


async def _read_document(request: Request, operation: Operation) -> dict[str, Any] | bytes:
    """Read the request body as a JSON object (empty if there is no body), or as raw bytes."""
    body = await _read_body(request, operation.body_bytes_max)
    if body is None:
        raise _InvalidRequest(
            f"request body too large: the limit is {operation.body_bytes_max} bytes", 413
        )
    if operation.body is bytes:
        return body
    try:
        document = json.loads(body or b"{}")
        if b"\\u" in body:  # A lone surrogate is valid JSON but not valid Unicode.
            json.dumps(document, ensure_ascii=False).encode("utf-8")
    except (ValueError, RecursionError) as error:
        raise _InvalidRequest(f"invalid request body: not valid JSON ({error})") from None
    if not isinstance(document, dict):
        raise _InvalidRequest(
            f"invalid request body: expected a JSON object, got {describe_json_type(document)}"
        )
    return document


async def _read_body(request: Request, bytes_max: int) -> bytes | None:
    """Read the complete request body, or return None if it exceeds `bytes_max`."""
    body = bytearray()
    chunks = request.stream()
    async for chunk in chunks:
        body += chunk
        if len(body) > bytes_max:
            await _discard(chunks)
            return None
    return bytes(body)


async def _discard(chunks: AsyncIterator[bytes]) -> None:
    size_bytes = 0
    with contextlib.suppress(TimeoutError, ClientDisconnect):
        async with asyncio.timeout(DISCARD_TIMEOUT_S):
            async for chunk in chunks:
                size_bytes += len(chunk)
                if size_bytes > DISCARDED_BYTES_MAX:
                    return

"""What all admin endpoints share: authorization, size limits, strict validation and errors.

FastAPI parses a body before it runs dependencies, so `AdminRoute` makes the checks that must come
first. Endpoints return `Json[T]`, which mypy checks. Responses are not validated at run time, so a
node builds no validators for them when it starts.
"""

import asyncio
import contextlib
import json
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from enum import Enum
from typing import Annotated, Any, Final, Literal, Protocol, TypeVar

from fastapi import Body, Depends, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import StreamingResponse
from fastapi.routing import APIRoute
from pydantic import BaseModel, ConfigDict, field_validator
from pydantic_core import ErrorDetails, from_json
from starlette.datastructures import MutableHeaders
from starlette.requests import ClientDisconnect

from neuro.cluster.coordination.member_calls import Calls
from neuro.config import LoadedConfig
from neuro.edge.api.authorization import (
    error_response,
    require_bearer_token,
    require_public_access,
    require_read_access,
    require_token,
)
from neuro.edge.api.responses import ApiError as ApiError  # noqa: PLC0414
from neuro.edge.api.responses import Json as Json  # noqa: PLC0414
from neuro.edge.feature import Features
from neuro.edge.service import EdgeService

EVENT_STREAM_TYPE: Final = "text/event-stream"
BODY_BYTES_MAX: Final = 65_536
DISCARDED_BYTES_MAX: Final = 64 << 20
DISCARD_TIMEOUT_S: Final = 10.0
"""Time limit for draining the body of a rejected request. Closing the connection while the client
is still sending could make it lose the error response (RFC 9112, section 9.6).
"""
NUMBER_MAX: Final = 999_999_999
"""Upper bound of integer parameters that have no smaller one."""
_SHOWN_LENGTH_MAX: Final = 80
_LOGIN: Final = ("POST", "/api/v1/session")
"""The only endpoint that never needs a session or a token. Its login code is the credential."""
_RAW_TYPE: Final = "application/octet-stream"

_Endpoint = TypeVar("_Endpoint", bound=Callable[..., Awaitable[Response]])
OnResponse = Callable[[Request, Response], None]


class Access(Enum):
    """The permission level that an endpoint requires. The value is its display name."""

    PUBLIC = "public"
    READ = "read"
    PURGE = "purge"
    TOKEN = "token"  # noqa: S105 (a display name)
    OPERATE = "operator"


class RequestModel(BaseModel):
    """A JSON request body. Unknown fields, null and implicit conversions are errors."""

    model_config = ConfigDict(extra="forbid", strict=True)

    @field_validator("*")
    @classmethod
    def _reject_null(cls, value: object) -> object:
        """Reserve None for absent fields: `{"base": null}` must not skip the check of `base`."""
        if value is None:
            raise ValueError("expected a value or no such field")
        return value


class EventStream[Document](StreamingResponse):
    """A stream of server-sent events, with the type of their data for OpenAPI."""

    media_type = EVENT_STREAM_TYPE

    def __init__(self, events: AsyncGenerator[str]) -> None:
        super().__init__(events)
        self._events = events

    def limit_to(self, is_authorized: Callable[[], bool]) -> None:
        """End the stream before the first event for which the client is no longer authorized."""

        async def relay() -> AsyncGenerator[str]:
            async with contextlib.aclosing(self._events):
                async for event in self._events:
                    if not is_authorized():
                        return
                    yield event

        self.body_iterator = relay()


class ConfigHolder(Protocol):
    """The holder of a node's active configuration."""

    @property
    def loaded(self) -> LoadedConfig: ...


class FeatureServices(Protocol):
    """The parts of a running node that the routes of a feature can use."""

    @property
    def features(self) -> Features: ...
    @property
    def edge(self) -> EdgeService: ...
    @property
    def calls(self) -> Calls: ...
    @property
    def reloader(self) -> ConfigHolder: ...
    def list_nodes(self) -> list[int]: ...


async def get_services(request: Request) -> object:
    """Return the services of the node, as a FastAPI dependency."""
    return request.app.state.services


async def _get_actor(request: Request) -> str:
    return f"admin {request.client.host if request.client is not None else ''}"


async def _is_operator(request: Request) -> bool:
    return require_token(request, request.app.state.tokens, "", is_operator=True) is None


Services = Annotated[FeatureServices, Depends(get_services)]
Actor = Annotated[str, Depends(_get_actor)]
"""The caller's name in the audit log."""
IsOperator = Annotated[bool, Depends(_is_operator)]
"""Whether the caller has the node's token, or a session with its rights."""
RawBody = Annotated[bytes, Body(media_type=_RAW_TYPE)]


class AdminRoute(APIRoute):
    """An endpoint that authorizes a request and limits its size before it is parsed."""

    def __init__(
        self,
        method: str,
        path: str,
        endpoint: Callable[..., Awaitable[Response]],
        *,
        access: Access,
        code: str,
        body_bytes_max: int,
        errors: Mapping[int, str | type],
        on_response: OnResponse | None,
    ) -> None:
        name = path.removeprefix("/api/v1").removesuffix(".json").replace("/", "_")
        super().__init__(
            path,
            endpoint,
            methods=[method],
            response_model=None,
            operation_id=method.lower() + name,
        )
        self.method, self.access, self.code, self.errors = method, access, code, errors
        self.body_bytes_max, self._on_response = body_bytes_max, on_response
        self.body_type: Any = self.body_field and self.body_field.field_info.annotation
        """A subclass of `RequestModel`, `bytes`, or None."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handle = super().get_route_handler()

        async def guard(request: Request) -> Response:
            if (rejection := self._authorize(request)) is not None:
                await _discard(request.stream())
                return rejection
            try:
                body = await _read_body(request, self.body_bytes_max)
                self._check_query(request)
                document = None if self.body_type is bytes else self._parse(body)
                return await handle(_ReadRequest(request, body, document))
            except RequestValidationError as error:
                return error_response(400, self.code, _describe_error(error.errors()[0]))
            except ApiError as error:
                return error_response(error.status, error.code or self.code, str(error))

        async def respond(request: Request) -> Response:
            response = await guard(request)
            if isinstance(response, EventStream):  # A session can expire or be revoked.
                response.limit_to(lambda: self._authorize(request) is None)
            if self._on_response is not None:
                self._on_response(request, response)
            return response

        return respond

    def _authorize(self, request: Request) -> Response | None:
        tokens, subject = request.app.state.tokens, f"requests to `{self.path}`"
        if (self.method, self.path) == _LOGIN:
            return None
        if self.access is Access.PUBLIC:
            return require_public_access(request, tokens, subject)
        if self.access is Access.READ:
            return require_read_access(request, tokens, subject)
        if self.access is Access.TOKEN:
            return require_bearer_token(request, tokens, subject)
        return require_token(request, tokens, subject, is_operator=self.access is not Access.PURGE)

    def _check_query(self, request: Request) -> None:
        if not self.path.startswith("/api/"):
            return  # Monitors add parameters to probes, to bypass caches.
        query = request.query_params
        _reject_unknown("parameter", query, [each.alias for each in self.dependant.query_params])
        for name in query:
            if len(query.getlist(name)) > 1:
                raise ApiError(400, f"invalid parameter `{name}`: expected only one value")

    def _parse(self, body: bytes) -> object:
        try:
            # Unlike `json.loads`, this rejects NaN, lone surrogates and deep nesting.
            document = from_json(body or b"{}", allow_inf_nan=False)
        except ValueError as error:
            raise ApiError(400, f"invalid request body: not valid JSON ({error})") from None
        if not isinstance(document, dict):
            text = f"invalid request body: expected a JSON object, got {_format_value(document)}"
            raise ApiError(400, text)
        _reject_unknown(
            "field", document, list(self.body_type.model_fields) if self.body_type else []
        )
        return document


class Router:
    """The endpoints of one module. `code` is their default error code for invalid requests."""

    def __init__(self, code: str = "invalid") -> None:
        self._code = code
        self.routes: list[AdminRoute] = []

    def route(
        self,
        method: Literal["GET", "POST"],
        path: str,
        access: Access,
        *,
        code: str = "",
        body_bytes_max: int = BODY_BYTES_MAX,
        errors: Mapping[int, str | type] | None = None,
        on_response: OnResponse | None = None,
    ) -> Callable[[_Endpoint], _Endpoint]:
        """Declare an endpoint. Its docstring appears in the API reference.

        Args:
            errors: By HTTP status, the cause of an error response, or the type of its body if it
                is not the usual one.
            on_response: Called with each request and its response, even if the endpoint never ran.
        """

        def register(endpoint: _Endpoint) -> _Endpoint:
            route = AdminRoute(
                method,
                path,
                endpoint,
                access=access,
                code=code or self._code,
                body_bytes_max=body_bytes_max,
                errors=errors or {},
                on_response=on_response,
            )
            self.routes.append(route)
            return endpoint

        return register


class _ReadRequest(Request):
    """A request whose body has been read, and parsed unless `document` is None.

    The endpoint determines the content type, because `curl -d` labels JSON as form data.
    """

    def __init__(self, request: Request, body: bytes, document: object) -> None:
        content_type = _RAW_TYPE if document is None else "application/json"
        MutableHeaders(scope=request.scope)["content-type"] = content_type
        super().__init__(request.scope, request.receive)
        self._content = body if document is None else body or b"{}"
        self._document = document

    async def body(self) -> bytes:
        return self._content

    async def json(self) -> object:
        return self._document


def _reject_unknown(kind: str, names: Iterable[str], known: Sequence[str]) -> None:
    for name in names:
        if name not in known:
            expected = f"one of {', '.join(known)}" if known else f"no {kind}s"
            raise ApiError(400, f"unknown {kind} `{name[:_SHOWN_LENGTH_MAX]}`: expected {expected}")


def _describe_error(error: ErrorDetails) -> str:
    source, *path = error["loc"]
    name = ".".join(map(str, path))[:_SHOWN_LENGTH_MAX]
    kind = "parameter" if source == "query" else "field"
    subject = f"{kind} `{name}`" if path else "request body"
    if error["type"] == "missing":
        return f"missing {subject}"
    reason = error["msg"].removeprefix("Value error, ")
    return (
        f"invalid {subject}: {reason[0].lower()}{reason[1:]}, got {_format_value(error['input'])}"
    )


def _format_value(value: object) -> str:
    if isinstance(value, dict | list):
        return "an object" if isinstance(value, dict) else "an array"
    text = json.dumps(value)
    return text if len(text) <= _SHOWN_LENGTH_MAX else f"{text[:_SHOWN_LENGTH_MAX]}..."


async def _read_body(request: Request, bytes_max: int) -> bytes:
    body, chunks = bytearray(), request.stream()
    try:
        async for chunk in chunks:
            body += chunk
            if len(body) > bytes_max:
                await _discard(chunks)
                raise ApiError(413, f"request body too large: the limit is {bytes_max} bytes")
    except ClientDisconnect:
        raise ApiError(400, "incomplete request body: the client disconnected") from None
    return bytes(body)


async def _discard(chunks: AsyncIterator[bytes]) -> None:
    size_bytes = 0
    with contextlib.suppress(TimeoutError, ClientDisconnect):
        async with asyncio.timeout(DISCARD_TIMEOUT_S):
            async for chunk in chunks:
                size_bytes += len(chunk)
                if size_bytes > DISCARDED_BYTES_MAX:
                    return

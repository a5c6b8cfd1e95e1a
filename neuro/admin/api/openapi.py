"""Generation of the admin API's OpenAPI document from its `Operation` declarations.

Source: OpenAPI 3.1.1.
"""

from __future__ import annotations

import types
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Final,
    Literal,
    NotRequired,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from starlette.responses import JSONResponse, Response

import neuro
from neuro.admin.api.endpoint_declaration import Access, Call, Error, Operation, Parameter
from neuro.admin.authorization import ACTION_HEADER

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

PATH: Final = "/api/v1/openapi.json"
_COMMON_ERRORS: Final = (
    (403, "Cross-origin request"),
    (421, "Host name not allowed"),
)
_SECURITY: Final = {
    Access.PUBLIC: [{}],
    Access.READ: [{"local": []}, {"token": []}],
    Access.PURGE: [{"token": []}],
    Access.OPERATE: [{"token": []}],
    Access.LOCAL: [{"local": []}],
}
_SCHEMES: Final = {
    "local": {
        "type": "apiKey",
        "in": "header",
        "name": "X-NeuroCache-Action",
        "description": "Set to `1` by a client on the node's own host. Browsers do not let "
        "cross-origin pages send this header. A dashboard session sends its `proof` here",
    },
    "token": {
        "type": "http",
        "scheme": "bearer",
        "description": "The node's admin token or, where sufficient, the purge token",
    },
}
SCHEMA_REF_PREFIX: Final = "#/components/schemas/"
_SCALARS: Final[dict[Any, str]] = {
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    type(None): "null",
}

Schema = dict[str, Any]


def make_openapi_operation(operations: Sequence[Operation]) -> Operation:
    """Return the operation that serves the OpenAPI document for `operations` and itself."""

    async def show(_: Call) -> Response:
        return JSONResponse(make_document([*operations, openapi_operation]))

    openapi_operation = Operation(
        path=PATH,
        text="Get this API description as an OpenAPI 3.1 document",
        run=show,
        response_type=dict[str, Any],
    )
    return openapi_operation


def make_document(operations: Sequence[Operation]) -> dict[str, Any]:
    """Build the OpenAPI document for `operations` as a JSON-serializable dictionary."""
    schemas: dict[str, Schema] = {}
    paths: dict[str, dict[str, Any]] = {}
    for operation in operations:
        described = _describe(operation, schemas)
        paths.setdefault(operation.path, {})[operation.method.lower()] = described
    return {
        "openapi": "3.1.1",
        "info": {
            "title": "NeuroCache admin API",
            "version": neuro.__version__,
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/"}],
        "paths": paths,
        "components": {"schemas": dict(sorted(schemas.items())), "securitySchemes": _SCHEMES},
    }


def list_error_responses(operation: Operation) -> Iterator[tuple[int, str]]:
    """Yield the HTTP status and description of each error that an operation can return.

    A status can appear more than once. The errors that all operations share are not included.
    """
    if operation.parameters or operation.body:
        yield 400, "Invalid parameter or request body"
    if operation.access in (Access.READ, Access.PURGE, Access.OPERATE):
        yield 401, "Missing or invalid token"
        yield 403, "Missing token, and no token is configured"
    if operation.access is Access.LOCAL:
        yield 403, f"Request from another host, or without the header `{ACTION_HEADER}`"
    if operation.body:
        yield 413, f"Request body larger than {operation.body_bytes_max} bytes"
    yield from operation.errors.items()


def _describe(operation: Operation, schemas: dict[str, Schema]) -> dict[str, Any]:
    responses: dict[str, Any] = {str(operation.status): {"description": "Success"}}
    if operation.status != 204:
        schema = make_schema(operation.response_type or str, schemas)
        content = {operation.media_type: {"schema": schema}}
        responses[str(operation.status)]["content"] = content
    for status, other in operation.other_responses.items():
        responses[str(status)] = _describe_response(
            "Failure; the body gives the reasons", other, schemas
        )
    for status, text in (*list_error_responses(operation), *_COMMON_ERRORS):
        known = responses.get(str(status))
        texts = f"{known['description']}; {text}" if known else text
        responses[str(status)] = _describe_response(texts, Error, schemas)
    described: dict[str, Any] = {
        "operationId": make_operation_id(operation),
        "summary": operation.text,
        "security": _SECURITY[operation.access],
        "responses": responses,
    }
    if operation.parameters:
        described["parameters"] = [_describe_parameter(each) for each in operation.parameters]
    if operation.body:
        described["requestBody"] = {"required": True, "content": _describe_body(operation, schemas)}
    return described


def _describe_body(operation: Operation, schemas: dict[str, Schema]) -> dict[str, Any]:
    if operation.body is bytes:
        return {"application/octet-stream": {}}
    return {"application/json": {"schema": make_schema(operation.body, schemas)}}


def make_operation_id(operation: Operation) -> str:
    """Return the OpenAPI `operationId` of an operation, such as `post_session_code`."""
    path = operation.path.removeprefix("/api/v1").removesuffix(".json")
    return operation.method.lower() + path.replace("/", "_")


def _describe_response(text: str, annotation: Any, schemas: dict[str, Schema]) -> dict[str, Any]:
    schema = make_schema(annotation, schemas)
    return {"description": text, "content": {"application/json": {"schema": schema}}}


def _describe_parameter(parameter: Parameter) -> dict[str, Any]:
    schema: Schema = {"default": parameter.default}
    if isinstance(parameter.default, bool):
        schema["type"] = "boolean"
    elif isinstance(parameter.default, int):
        schema |= {"type": "integer", "minimum": parameter.minimum, "maximum": parameter.maximum}
    elif parameter.choices:
        schema |= {"type": "string", "enum": list(parameter.choices)}
    else:
        schema |= {"type": "string", "maxLength": parameter.maximum}
    return {"name": parameter.name, "in": "query", "description": parameter.text, "schema": schema}


# -- JSON Schema from type annotations. The string in `Annotated[int, "seconds"]` describes a field.
# Source: JSON Schema 2020-12, which OpenAPI 3.1 uses unchanged.


def make_schema(annotation: Any, known: dict[str, Schema]) -> Schema:
    """Convert a Python type annotation to a JSON Schema.

    Args:
        annotation: The type to convert.
        known: Named schemas. Each `TypedDict` is added here and referenced with `$ref`.

    Raises:
        TypeError: The type has no JSON Schema equivalent.
    """
    if annotation is Any:
        return {}
    if annotation in _SCALARS:
        return {"type": _SCALARS[annotation]}
    if is_typeddict(annotation):
        if annotation.__name__ not in known:
            known[annotation.__name__] = {}  # Placeholder for recursive types.
            known[annotation.__name__] = _describe_typed_dict(annotation, known)
        return {"$ref": SCHEMA_REF_PREFIX + annotation.__name__}
    origin, parts = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        description = {"description": parts[1]} if isinstance(parts[1], str) else {}
        return make_schema(parts[0], known) | description
    if origin is NotRequired:
        return make_schema(parts[0], known)
    if origin in (Union, types.UnionType):
        return _make_union([make_schema(part, known) for part in parts])
    if origin is Literal:
        return {"type": "string", "enum": list(parts)}
    if origin is list:
        return {"type": "array", "items": make_schema(parts[0], known)}
    if origin is dict:
        return {"type": "object", "additionalProperties": make_schema(parts[1], known)}
    if origin is tuple:
        rows = [make_schema(part, known) for part in parts]
        return {"type": "array", "prefixItems": rows, "items": False, "minItems": len(rows)}
    raise TypeError(f"{annotation} has no JSON schema")


def _describe_typed_dict(annotation: Any, known: dict[str, Schema]) -> Schema:
    members = get_type_hints(annotation, include_extras=True)
    return {
        "type": "object",
        "description": " ".join((annotation.__doc__ or "").partition("\n\n")[0].split()),
        "properties": {name: make_schema(member, known) for name, member in members.items()},
        # `__required_keys__` is wrong when annotations are stored as strings.
        "required": [
            name
            for name, member in members.items()
            if annotation.__total__ and get_origin(member) is not NotRequired
        ],
    }


def _make_union(schemas: list[Schema]) -> Schema:
    """Return the schema of a union: a list of types if all are scalars, otherwise `anyOf`."""
    if all(list(schema) == ["type"] for schema in schemas):
        return {"type": [schema["type"] for schema in schemas]}
    return {"anyOf": schemas}

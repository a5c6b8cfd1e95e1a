"""The OpenAPI document of the admin API, built on first use.

FastAPI describes the requests. This module adds the access rules and the responses, whose types
are in the return annotations of the endpoints.
"""

from collections.abc import Iterator
from functools import cache
from typing import Annotated, Final, NotRequired, TypedDict, get_args, get_origin, get_type_hints

from fastapi import FastAPI
from fastapi.openapi.utils import get_openapi
from pydantic import TypeAdapter
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue
from pydantic_core.core_schema import TypedDictSchema

import neuro
from neuro.edge.api.routing import Access, AdminRoute, Json
from neuro.server.assembly import FEATURES

_SCHEMES: Final = {
    "token": {
        "type": "http",
        "scheme": "bearer",
        "description": "The node's admin token or, where sufficient, the purge token",
    },
}


class Error(TypedDict):
    """An error response."""

    code: Annotated[str, "Stable code for programs"]
    error: Annotated[str, "Message for people; may change between versions"]


class _SchemaGenerator(GenerateJsonSchema):
    """A generator that takes the string in `Annotated[int, "text"]` as a field's description."""

    def typed_dict_schema(self, schema: TypedDictSchema) -> JsonSchemaValue:
        generated = super().typed_dict_schema(schema)
        for name, hint in get_type_hints(schema["cls"], include_extras=True).items():
            hint = get_args(hint)[0] if get_origin(hint) is NotRequired else hint
            if get_origin(hint) is Annotated and isinstance(text := get_args(hint)[1], str):
                generated["properties"][name]["description"] = text
        return generated


@cache
def make_document(app: FastAPI) -> JsonSchemaValue:
    """Return the OpenAPI document of the application's endpoints."""
    routes = [route for route in app.routes if isinstance(route, AdminRoute)]
    document = get_openapi(
        title="NeuroCache admin API",
        version=neuro.__version__,
        license_info={"name": "MIT", "identifier": "MIT"},
        servers=[{"url": "/"}],
        routes=routes,
    )
    requests = document["components"]["schemas"]
    del requests["HTTPValidationError"], requests["ValidationError"]
    for schema in requests.values():
        for field in schema["properties"].values():
            if {"type": "null"} in field.get("anyOf", ()):  # `RequestModel` rejects null.
                field.update(field.pop("anyOf")[0])
    types = dict.fromkeys(body for route in routes for *_, body in _list_responses(route))
    types |= dict.fromkeys(each for kind in FEATURES for each in kind.schema_fields.values())
    schemas, named = TypeAdapter.json_schemas(
        [(body, "serialization", TypeAdapter(body)) for body in types],
        ref_template="#/components/schemas/{model}",
        schema_generator=_SchemaGenerator,
    )
    for route in routes:
        operation = document["paths"][route.path][route.method.lower()]
        security = {} if route.access is Access.PUBLIC else {"token": list[str]()}
        operation.update(security=[security], responses={})
        for status, text, media_type, body in _list_responses(route):
            known = operation["responses"].get(str(status))
            operation["responses"][str(status)] = {
                "description": f"{known['description']}; {text}" if known else text,
                "content": {media_type: {"schema": schemas[body, "serialization"]}},
            }
    _add_feature_fields(named["$defs"])
    components = dict(sorted((requests | named["$defs"]).items()))
    return document | {"components": {"schemas": components, "securitySchemes": _SCHEMES}}


def _add_feature_fields(schemas: dict[str, JsonSchemaValue]) -> None:
    """Move the fields that features declare into the schemas that they extend."""
    for kind in FEATURES:
        for name, fields in kind.schema_fields.items():
            added = schemas.pop(fields.__name__)
            schemas[name]["properties"] |= added["properties"]
            schemas[name]["required"] += added.get("required", [])


def _list_responses(route: AdminRoute) -> Iterator[tuple[int, str, str, type]]:
    """Yield the status, description, media type and body type of each possible response."""
    response = route.endpoint.__annotations__["return"]
    yield 200, "Success", response.media_type, next(iter(get_args(response)), str)
    for status, cause in _list_errors(route):
        if isinstance(cause, str):
            yield status, cause, Json.media_type, Error
        else:
            yield status, "Failure; the body gives the reasons", Json.media_type, cause


def _list_errors(route: AdminRoute) -> Iterator[tuple[int, str | type]]:
    yield 400, "Invalid parameter or request body"
    if route.access is not Access.PUBLIC:
        yield 401, "Missing or invalid token"
        yield 403, "Missing token, and no token is configured"
    yield 403, "Cross-origin request"
    yield 413, f"Request body larger than {route.body_bytes_max} bytes"
    yield 421, "Host name not allowed"
    yield from route.errors.items()

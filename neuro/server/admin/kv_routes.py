"""Admin endpoints that read, write and delete keys of the KV store, on Raft and on etcd."""

from typing import Annotated, Any, Final, NotRequired, TypedDict

from fastapi import Query
from pydantic import Field

from neuro.edge.api.routing import Access, ApiError, Json, RequestModel, Router
from neuro.errors import NeuroCacheError
from neuro.kvstore.client_protocol.json_bytes import make_json_ready
from neuro.kvstore.client_protocol.request_limits import REQUEST_BYTES_MAX, check_value
from neuro.kvstore.server.connection import TIMEOUT_MS_DEFAULT
from neuro.kvstore.server.handlers import parse_value
from neuro.kvstore.state_machine.limits import KEY_BYTES_MAX
from neuro.server.admin.dependencies import Services

_STATUSES: Final = {
    "not_found": 404,
    "invalid_key": 400,
    "invalid_request": 400,
    "value_too_large": 413,
}
_ERRORS: Final = {
    503: "The store is unavailable or full. After `outcome_unknown`, a write may have taken effect"
}
_KEY_ERRORS: Final = {404: "The key does not exist", **_ERRORS}

router = Router("invalid_request")


class KeyRequest(RequestModel):
    """A key of the KV store."""

    key: str


class PutRequest(KeyRequest):
    """A key and its new value of at most 1 MiB, as text or in base64."""

    value: str | None = None
    value_b64: str | None = Field(default=None, description="A binary value, instead of `value`")


class KvRevision(TypedDict):
    """The revision of the KV store after a write."""

    revision: int


class KvRecord(TypedDict):
    """A key of the KV store and its value."""

    key: str
    value: NotRequired[Annotated[str, "The value, if it is valid UTF-8"]]
    value_b64: NotRequired[Annotated[str, "Any other value, in base64"]]
    revision: Annotated[int, "The current revision of the store"]
    create_revision: int
    mod_revision: int
    version: Annotated[int, "Number of writes since the key was created"]
    lease: Annotated[int, "ID of the key's lease, or 0"]


@router.route("GET", "/api/v1/kv", Access.OPERATE, errors=_KEY_ERRORS)
async def get_key(
    services: Services,
    key: Annotated[str, Query(max_length=KEY_BYTES_MAX, description="The key; required")] = "",
) -> Json[KvRecord]:
    """Read a key of the KV store, like `neurocache ctl get`. The read is linearizable."""
    return Json(make_json_ready(await _call(services, "get", {"key": key})))


@router.route(
    "POST", "/api/v1/kv/put", Access.OPERATE, errors=_ERRORS, body_bytes_max=REQUEST_BYTES_MAX
)
async def put_key(body: PutRequest, services: Services) -> Json[KvRevision]:
    """Set a key of the KV store, like `neurocache ctl put`."""
    if (body.value is None) == (body.value_b64 is None):
        raise ApiError(400, "invalid request body: expected either `value` or `value_b64`")
    return Json({"revision": (await _call(services, "put", body.model_dump()))["revision"]})


@router.route("POST", "/api/v1/kv/delete", Access.OPERATE, errors=_KEY_ERRORS)
async def delete_key(body: KeyRequest, services: Services) -> Json[KvRevision]:
    """Delete a key of the KV store, like `neurocache ctl del`."""
    return Json({"revision": (await _call(services, "delete", body.model_dump()))["revision"]})


async def _call(services: Services, op: str, message: dict[str, Any]) -> dict[str, Any]:
    if (control := services.cluster.control) is None:
        raise ApiError(503, "this node has no KV store: it runs without a cluster", "no_store")
    try:
        if op == "put":
            check_value(parse_value(message))
        return await control.kv_api.call(op, message, TIMEOUT_MS_DEFAULT)
    except NeuroCacheError as error:
        described = control.kv_api.describe_error(error)
        code = described["code"] if described["certain"] else "outcome_unknown"
        raise ApiError(_STATUSES.get(code, 503), error.message, code) from error

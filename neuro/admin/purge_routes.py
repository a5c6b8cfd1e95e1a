"""Admin endpoint for purging cached objects. It requires a token or a dashboard session."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation
from neuro.admin.authorization import error_response
from neuro.admin.schemas.cache_inspection_and_purge import PurgeReport, PurgeRequest
from neuro.cache.purge_rule import PurgeInvalid
from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.purge.request_parser import BODY_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator


class PurgeView(Protocol):
    """The node interface that the purge endpoint needs."""

    async def purge(self, document: Any, *, by: str) -> dict[str, Any]:
        """Execute a `PurgeRequest` and return a `PurgeReport`. `by` identifies the caller."""
        ...


def list_purge_operations(view: PurgeView) -> Iterator[Operation]:
    """Yield the admin API operation that purges objects, which requires a purge or admin token."""

    async def purge(call: Call) -> Response:
        try:
            return JSONResponse(await view.purge(call.document, by=call.actor))
        except (PurgeRejected, PurgeUncertain) as error:
            return error_response(503, error.code, error.message)
        except PurgeInvalid as error:
            return error_response(
                503 if error.code == "purge_busy" else 400, error.code, error.message
            )
        except OSError as error:
            return error_response(
                500,
                "disk",
                f"cannot write the purge to disk: {error.strerror}; check the disk, then "
                "repeat the purge",
            )

    yield Operation(
        path="/api/v1/purge",
        method="POST",
        text="Purge cached objects on all nodes by URL, prefix, host or tag",
        run=purge,
        access=Access.PURGE,
        what="purges",
        code=PurgeInvalid.code,
        body=PurgeRequest,
        body_bytes_max=BODY_BYTES_MAX,
        response_type=PurgeReport,
        errors={
            500: "Disk error; repeat the purge",
            503: "No quorum, or too many purges in progress",
        },
    )

"""Admin endpoint for purging cached objects. It requires a token or a dashboard session."""

import json
from http import HTTPStatus
from typing import Annotated, Final

from fastapi import Request, Response
from pydantic import Field

from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.edge.api.routing import Access, Actor, ApiError, Json, RequestModel, Router, Services
from neuro.engine.cache.purge_rule import SELECTORS_MAX, PurgeInvalid
from neuro.features.purge.feature import PurgeFeature
from neuro.features.purge.rejections import TOKEN_FIX, Sender
from neuro.features.purge.request_parser import BODY_BYTES_MAX, parse_selectors
from neuro.features.purge.status import PurgeReport
from neuro.util.deadlines import scale_deadline
from neuro.util.tasks import wait_until

START_WAIT_S: Final = scale_deadline(3.0)
"""Covers an ordinary restart, and is shorter than the timeout of `ctl`."""
_DENIED: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
_ERRORS: Final = {
    500: "Disk error; repeat the purge",
    503: "No quorum, or too many purges in progress",
}

Selectors = Annotated[list[str], Field(max_length=SELECTORS_MAX)]

router = Router(PurgeInvalid.code)


class PurgeRequest(RequestModel):
    """What to purge. A request needs at least 1 and at most 1,000 selectors."""

    urls: Selectors = Field([], description="Exact URLs, each with all its variants")
    prefixes: Selectors = Field([], description="URL prefixes, compared byte for byte")
    hosts: Selectors = Field([], description="Hosts; a host without a port matches every port")
    tags: Selectors = Field(
        [], description="Tags from `Surrogate-Key` or `Cache-Tag`, compared byte for byte"
    )
    all: bool = Field(False, description="Purge everything that came from an origin")
    soft: bool = Field(False, description="Mark objects as stale instead of removing them")
    dry_run: bool = Field(False, description="Report what would be purged, without purging")


def _update_alerts(request: Request, response: Response) -> None:
    """Raise an alert for a rejected purge, which the sender's next successful one ends."""
    rejections = request.app.state.services.features[PurgeFeature].rejections
    sender = Sender(request.client.host if request.client else "", "", is_admin_api=True)
    if (status := response.status_code) in _DENIED:
        rejections.record(sender, status, TOKEN_FIX, is_known=False)
        return
    for denied in _DENIED:  # `ctl` first tries without a token.
        rejections.forget(sender, denied)
    if getattr(request.state, "is_dry_run", False):
        return
    if status == HTTPStatus.OK:
        rejections.forget(sender)
    else:
        rejections.record(sender, status, json.loads(bytes(response.body))["error"], is_known=True)


@router.route(
    "POST",
    "/api/v1/purge",
    Access.PURGE,
    body_bytes_max=BODY_BYTES_MAX,
    errors=_ERRORS,
    on_response=_update_alerts,
)
async def purge(
    request: Request, body: PurgeRequest, services: Services, by: Actor
) -> Json[PurgeReport]:
    """Purge cached objects on all nodes by URL, prefix, host or tag."""
    request.state.is_dry_run = body.dry_run
    # URLs are normalized by the rules of their sites, which a starting node does not have yet.
    if not await wait_until(services.edge.is_serving.is_set, START_WAIT_S):
        raise ApiError(503, "the node is still starting: repeat the purge", "purge_busy")
    purger = services.features[PurgeFeature].purger
    try:
        selectors = parse_selectors(
            body.urls, body.prefixes, body.hosts, body.tags, is_all=body.all
        )
        if body.dry_run:
            report = await purger.dry_run(selectors, is_soft=body.soft)
        else:
            report = await purger.purge(selectors, is_soft=body.soft, actor=by)
    except (PurgeRejected, PurgeUncertain) as error:
        raise ApiError(503, error.message, error.code) from error
    except PurgeInvalid as error:
        status = 503 if error.code == "purge_busy" else 400
        raise ApiError(status, error.message, error.code) from error
    except OSError as error:
        text = f"cannot write the purge to disk: {error.strerror}; check the disk"
        raise ApiError(500, f"{text}, then repeat the purge", "disk") from error
    return Json(report.to_document())

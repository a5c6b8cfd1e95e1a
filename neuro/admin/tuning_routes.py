"""Admin endpoints for automatic tuning.

The tuning state contains no URLs or client addresses, so reading it needs no authorization. Changes
require the admin token.
"""

from pydantic import Field

from neuro.admin.routing import (
    Access,
    Actor,
    ApiError,
    Json,
    RawBody,
    RequestModel,
    Router,
    Services,
)
from neuro.learning.ppo.agent import FILE_BYTES_MAX, WeightsInvalid
from neuro.learning.tuning.core.knobs import KnobInvalid
from neuro.telemetry.schemas.tuning import Policy

router = Router(KnobInvalid.code)


class KnobRequest(RequestModel):
    """Knobs to set or reset."""

    set: dict[str, float | str] = Field({}, description="Value by knob name: a number, or `off`")
    reset: list[str] = Field([], description="Knobs to return to automatic control")


@router.route("GET", "/api/v1/policy", Access.PUBLIC)
async def get_policy(services: Services) -> Json[Policy]:
    """Get the tuning goal, the rewards and the value of each knob."""
    return Json(services.policy.describe())


@router.route("POST", "/api/v1/policy", Access.OPERATE)
async def change_knobs(body: KnobRequest, services: Services, by: Actor) -> Json[Policy]:
    """Set knobs, or return them to automatic control."""
    if not (body.set or body.reset):
        raise ApiError(400, "invalid request body: expected a knob in `set` or `reset`")
    try:
        policy = services.policy.change(body.set, body.reset, by=by)
    except KnobInvalid as error:
        raise ApiError(400, error.message) from error
    services.handover_changes.report_knobs(body.set, body.reset)
    return Json(policy)


@router.route(
    "POST",
    "/api/v1/policy/weights",
    Access.OPERATE,
    code=WeightsInvalid.code,
    body_bytes_max=FILE_BYTES_MAX,
)
async def upload_weights(body: RawBody, services: Services, by: Actor) -> Json[Policy]:
    """Upload trained PPO weights. The node uses them while they beat the baseline policy."""
    try:
        return Json(await services.policy.install_weights(body, by=by))
    except WeightsInvalid as error:
        raise ApiError(400, error.message) from error

"""Admin endpoints for automatic tuning.

The tuning state contains no URLs or client addresses, so reading it needs no authorization. Changes
require the admin token.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation
from neuro.admin.authorization import error_response
from neuro.admin.schemas.tuning import KnobRequest, Policy
from neuro.learning.agent import FILE_BYTES_MAX, WeightsInvalid
from neuro.tuning.core.knobs import KnobInvalid

if TYPE_CHECKING:
    from collections.abc import Iterator

PATH: Final = "/api/v1/policy"


class PolicyView(Protocol):
    """The node interface for automatic cache tuning.

    A knob is a parameter that the node adjusts at run time, and a policy chooses the knobs' values.
    """

    def describe_policy(self) -> dict[str, Any]:
        """Return the tuning state: goal, rewards, and each knob's value and source."""
        ...

    def change_policy(self, document: Any, *, by: str) -> dict[str, Any]:
        """Set or reset the tuning parameters (knobs) in a `KnobRequest`; return the tuning state.

        `by` is the caller's identity, for the audit log.
        """
        ...

    async def install_weights(self, data: bytes, *, by: str) -> dict[str, Any]:
        """Give the PPO agent uploaded weights, and return the tuning state."""
        ...


def list_policy_operations(view: PolicyView) -> Iterator[Operation]:
    """Yield the admin API operations that read the tuning state and set knobs or weights."""

    async def show(_: Call) -> Response:
        return JSONResponse(view.describe_policy())

    async def change(call: Call) -> Response:
        try:
            return JSONResponse(view.change_policy(call.document, by=call.actor))
        except KnobInvalid as error:
            return error_response(400, error.code, error.message)

    async def upload(call: Call) -> Response:
        try:
            return JSONResponse(await view.install_weights(call.document, by=call.actor))
        except WeightsInvalid as error:
            return error_response(400, error.code, error.message)

    yield Operation(
        path=PATH,
        text="Get the tuning goal, the rewards and the value of each knob",
        run=show,
        response_type=Policy,
    )
    yield Operation(
        path=PATH,
        method="POST",
        text="Set knobs, or return them to automatic control",
        run=change,
        access=Access.OPERATE,
        what="policy changes",
        code=KnobInvalid.code,
        body=KnobRequest,
        response_type=Policy,
    )
    yield Operation(
        path=f"{PATH}/weights",
        method="POST",
        text="Upload PPO weights from `ctl predict policy train`. The node uses them while they "
        "beat the "
        "baseline policy",
        run=upload,
        access=Access.OPERATE,
        what="policy weight uploads",
        code=WeightsInvalid.code,
        body=bytes,
        body_bytes_max=FILE_BYTES_MAX,
        response_type=Policy,
    )

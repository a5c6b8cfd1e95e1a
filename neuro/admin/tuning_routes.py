"""Admin endpoints for automatic tuning: knobs, the active policy and learned policy weights.

The tuning state contains no URLs or client addresses, so reading it needs no authorization. Changes
require the admin token.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation
from neuro.admin.authorization import error_response
from neuro.admin.schemas.tuning import KnobRequest, Policy, WeightsFile
from neuro.tuning.core.knobs import KnobInvalid
from neuro.tuning.core.ppo_network_inference import (
    FILE_BYTES_MAX,
    WeightsConfigured,
    WeightsInvalid,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

PATH: Final = "/api/v1/policy"


class PolicyView(Protocol):
    """The node interface for automatic cache tuning.

    A knob is a parameter that the node adjusts at run time, and a policy chooses the knobs' values.
    """

    def describe_policy(self) -> dict[str, Any]:
        """Return the tuning state: goal, active policy, and each knob's value and source."""
        ...

    def change_policy(self, document: Any, *, by: str) -> dict[str, Any]:
        """Set or reset the tuning parameters (knobs) in a `KnobRequest`; return the tuning state.

        `by` is the caller's identity, for the audit log.
        """
        ...

    def export_weights(self) -> dict[str, Any]:
        """Return the neural network weights of the cache tuning policy, for further training."""
        ...

    async def import_weights(self, data: bytes, *, by: str) -> dict[str, Any]:
        """Install uploaded weights for the cache tuning policy, and return the tuning state.

        The node evaluates them in a switchback test, which alternates two policies on live traffic.
        `by` is the caller's identity, for the audit log.
        """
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

    yield Operation(
        path=PATH,
        text="Get the tuning goal, the active policy and the value of each knob",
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
    yield from _list_weights_operations(view)


def _list_weights_operations(view: PolicyView) -> Iterator[Operation]:
    async def show(_: Call) -> Response:
        try:
            return JSONResponse(view.export_weights())
        except (WeightsConfigured, WeightsInvalid) as error:
            return error_response(409, error.code, error.message)

    async def upload(call: Call) -> Response:
        try:
            return JSONResponse(await view.import_weights(call.document, by=call.actor))
        except WeightsInvalid as error:
            return error_response(400, error.code, error.message)
        except WeightsConfigured as error:
            return error_response(409, error.code, error.message)
        except OSError as error:
            return error_response(500, "disk", f"cannot write the weights file: {error.strerror}")

    path = f"{PATH}/weights"
    configured = {409: "The weights are set by `policy.weights_file`"}
    yield Operation(
        path=path,
        text="Download the policy weights that fine-tuning starts from",
        run=show,
        access=Access.OPERATE,  # Fail before training, not at the upload.
        what="policy weight downloads",
        response_type=WeightsFile,
        errors=configured,
    )
    yield Operation(
        path=path,
        method="POST",
        text="Upload policy weights. The node compares them with the baseline policy in a "
        "switchback test",
        run=upload,
        access=Access.OPERATE,
        what="policy weight uploads",
        code=WeightsInvalid.code,
        body=bytes,
        body_bytes_max=FILE_BYTES_MAX,
        response_type=Policy,
        errors={**configured, 500: "Disk error"},
    )

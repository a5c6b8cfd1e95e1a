"""What a node decides for itself, and what an operator has set.

Owns their paths, who may, and status codes. The state names no page and no client, so that anybody
who reaches the port may read it; to change it takes a token.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from starlette.responses import JSONResponse, Response

from neuro.admin.api.operation import Access, Call, Operation
from neuro.admin.authorization import fault
from neuro.admin.schemas.policy import KnobRequest, Policy, WeightsFile
from neuro.tuning.core.knobs import KnobInvalid
from neuro.tuning.core.learned_policy import FILE_BYTES_MAX, AdviserConfigured, AdviserInvalid

if TYPE_CHECKING:
    from collections.abc import Iterator

PATH: Final = "/api/v1/policy"


class PolicyView(Protocol):
    """What is asked of a node."""

    def describe_policy(self) -> dict[str, Any]:
        """What matters to the operator, how things stand, and who has set what."""
        ...

    def change_policy(self, document: Any, *, by: str) -> dict[str, Any]:
        """An operator turns knobs; the new state."""
        ...

    def show_adviser(self) -> dict[str, Any]:
        """The file that training goes on from."""
        ...

    async def take_adviser(self, data: bytes, *, by: str) -> dict[str, Any]:
        """A trained adviser is tried from now on; the new state."""
        ...


def list_policy_operations(view: PolicyView) -> Iterator[Operation]:
    """To look, and to turn knobs."""

    async def show(_: Call) -> Response:
        return JSONResponse(view.describe_policy())

    async def change(call: Call) -> Response:
        try:
            return JSONResponse(view.change_policy(call.document, by=call.actor))
        except KnobInvalid as error:
            return fault(400, error.code, error.message)

    yield Operation(
        path=PATH,
        text="Get the tuning goal, the active policy and the value of each knob",
        run=show,
        form=Policy,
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
        form=Policy,
    )
    yield from _list_adviser_operations(view)


def _list_adviser_operations(view: PolicyView) -> Iterator[Operation]:
    async def show(_: Call) -> Response:
        try:
            return JSONResponse(view.show_adviser())
        except (AdviserConfigured, AdviserInvalid) as error:
            return fault(409, error.code, error.message)

    async def take(call: Call) -> Response:
        try:
            return JSONResponse(await view.take_adviser(call.document, by=call.actor))
        except AdviserInvalid as error:
            return fault(400, error.code, error.message)
        except AdviserConfigured as error:
            return fault(409, error.code, error.message)
        except OSError as error:
            return fault(500, "disk", f"cannot write the weights file: {error.strerror}")

    path = f"{PATH}/weights"
    configured = {409: "The weights are set by `policy.weights_file`"}
    yield Operation(
        path=path,
        text="Download the policy weights that fine-tuning starts from",
        run=show,
        access=Access.OPERATE,  # who may not give it back learns so before minutes of training
        what="policy weight downloads",
        form=WeightsFile,
        refusals=configured,
    )
    yield Operation(
        path=path,
        method="POST",
        text="Upload policy weights. The node compares them with the baseline policy in a "
        "switchback test",
        run=take,
        access=Access.OPERATE,
        what="policy weight uploads",
        code=AdviserInvalid.code,
        body=bytes,
        body_bytes_max=FILE_BYTES_MAX,
        form=Policy,
        refusals={**configured, 500: "Disk error"},
    )

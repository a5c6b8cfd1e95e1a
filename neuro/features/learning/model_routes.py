"""Admin endpoints to list trained prediction models, send one to the cluster and activate it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final

from fastapi import Query
from pydantic import Field

from neuro.edge.api.routing import (
    Access,
    ApiError,
    FeatureServices,
    Json,
    RawBody,
    RequestModel,
    Router,
    Services,
)
from neuro.errors import NeuroCacheError
from neuro.features.learning.gpt.model_file import MODEL_BYTES_MAX, ModelInvalid
from neuro.features.learning.status.prediction import ActiveModel, KnownModel, ModelList
from neuro.features.learning.train.model_sync import ModelSync
from neuro.features.learning.training_feature import TrainingFeature

_OFF: Final = {409: "Prediction is disabled"}
_ERRORS: Final = {**_OFF, 500: "Disk error", 503: "No quorum"}

router = Router("model_invalid")


class ModelRequest(RequestModel):
    """A request to make all nodes use a given model for next-page prediction."""

    model: str = Field(description="Prefix of the model ID. Empty selects the pretrained one")


@router.route("GET", "/api/v1/models", Access.READ, errors=_OFF)
async def list_models(services: Services) -> Json[ModelList]:
    """List the cluster's fine-tuned models for next-page prediction, newest first."""
    with _use_models(services) as models:
        return Json(await models.describe())


@router.route(
    "POST", "/api/v1/models", Access.OPERATE, body_bytes_max=MODEL_BYTES_MAX, errors=_ERRORS
)
async def send_model(
    body: RawBody,
    services: Services,
    activate: Annotated[bool, Query(description="Also activate the model on all nodes")] = False,
) -> Json[KnownModel]:
    """Store a model for next-page prediction in the cluster.

    The request body is a model file, as written by `neurocache ctl predict model train`.
    """
    with _use_models(services) as models:
        return Json(await models.add(body, should_activate=activate))


@router.route("POST", "/api/v1/models/activate", Access.OPERATE, errors=_ERRORS)
async def activate_model(body: ModelRequest, services: Services) -> Json[ActiveModel]:
    """Make all nodes predict next pages with a fine-tuned model, or with the pretrained one."""
    with _use_models(services) as models:
        return Json(await models.activate(body.model))


@contextmanager
def _use_models(services: FeatureServices) -> Iterator[ModelSync]:
    """Provide a request handler with the cluster's prediction models, and convert the errors in its
    `with` block to HTTP error responses.
    """
    models = services.features[TrainingFeature].models
    if models is None:
        text = "prediction is disabled on this node; enable it with `prediction.enabled`"
        raise ApiError(409, text, "prediction_off")
    try:
        yield models
    except ModelInvalid as error:
        raise ApiError(400, error.message) from error
    except NeuroCacheError as error:
        text = f"cannot update the cluster's models: {error.message}"
        raise ApiError(503, text, error.code) from error
    except OSError as error:
        raise ApiError(500, f"cannot access the model file: {error.strerror}", "disk") from error

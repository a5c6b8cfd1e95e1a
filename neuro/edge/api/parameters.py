"""The parameters and request bodies that endpoints of several packages take."""

from typing import Annotated

from fastapi import Query
from pydantic import Field, Strict

from neuro.edge.api.routing import ApiError, RequestModel
from neuro.engine.explain_query import (
    HEADERS_MAX,
    ExplainInvalid,
    ExplainQuery,
    parse_explain_query,
)
from neuro.util.node_ids import NODE_ID_MAX

Site = Annotated[str, Query(max_length=256, description="Site name; empty for all sites")]
Node = Annotated[int, Query(ge=0, le=NODE_ID_MAX, description="Node ID; 0 for all nodes")]


class ExplainRequest(RequestModel):
    """A hypothetical request. It is not sent to an origin and does not count against rate
    limits."""

    url: str = Field(description="Absolute URL: `http://HOST/PATH?QUERY`")
    method: str = Field("GET", description="Request method; default `GET`")
    # A strict tuple would reject a JSON array. Its items remain strict.
    headers: list[Annotated[tuple[str, str], Strict(False)]] = Field(
        [],
        max_length=HEADERS_MAX,
        description="Request headers as name and value pairs. `Accept-Encoding` defaults to that "
        "of a browser; an empty value omits it",
    )
    client: str = Field("127.0.0.1", description="Client IP address; default `127.0.0.1`")

    def to_query(self) -> ExplainQuery:
        """Parse the request, or raise `ApiError`."""
        try:
            return parse_explain_query(self.url, self.method, self.headers, self.client)
        except ExplainInvalid as error:
            raise ApiError(400, error.message) from error

"""The argument through which the node's own routes reach all of its services."""

from typing import Annotated

from fastapi import Depends

from neuro.edge.api.routing import get_services
from neuro.server.reports.services import NodeServices

Services = Annotated[NodeServices, Depends(get_services)]

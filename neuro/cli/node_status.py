"""The type of a node's status, with the fields that its features add. Only mypy imports this."""

from neuro.dns.status import DnsFields
from neuro.rollout.status import RolloutFields
from neuro.server.reports import schemas
from neuro.tls.status import TlsFields


class Status(schemas.Status, DnsFields, RolloutFields, TlsFields):
    """The response of `GET /api/v1/status`."""

"""The type of a node's status, with the fields that its features add. Only mypy imports this."""

from neuro.features.dns.status import DnsFields
from neuro.features.rollout.status import RolloutFields
from neuro.features.tls.status import TlsFields
from neuro.server.reports import schemas


class Status(schemas.Status, DnsFields, RolloutFields, TlsFields):
    """The response of `GET /api/v1/status`."""

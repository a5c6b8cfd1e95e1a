"""Checks whether clients can connect to `sharing.public_url`, before peers redirect them there."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from neuro.config.sections.https import OFF

if TYPE_CHECKING:
    from neuro.config import Config
    from neuro.features.tls.certificate_store import CertificateStore

_HTTPS_PORT: Final = 443


def find_public_url_problem(config: Config, certificates: CertificateStore) -> str:
    """Return why a redirected client might fail to connect, or an empty string."""
    url, edge = urlsplit(config.sharing.public_url or ""), config.edge
    if url.scheme != "https" or url.hostname is None:
        return ""
    if config.https.client_certificates != OFF:
        return "the node requests client certificates, which clients select for each host"
    own_ports = {address.port for address in (edge.bind, *edge.extra_binds)}
    is_other_port = (url.port or _HTTPS_PORT) not in own_ports
    if edge.trusted_proxies and not edge.proxy_protocol and is_other_port:
        return ""  # The operator's proxy terminates TLS.
    now = datetime.now(UTC)
    found = certificates.find_issued(url.hostname)
    if any(each.not_before <= now < each.not_after for each in found):
        return ""
    return f"the node has no valid certificate for {url.hostname} from a file or from ACME"

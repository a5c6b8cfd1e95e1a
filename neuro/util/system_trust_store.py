"""Lookup of the host's CA certificates, for the engine and all TLS clients in Python.

Each library has its own default: BoringSSL and OpenSSL use paths that were chosen when they were
built, and requests ships a bundle. The result is therefore exported in the environment variables
that they read, which child processes inherit.
"""

from __future__ import annotations

import os
from typing import Final

_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch, Gentoo, NixOS
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL, Amazon Linux
    "/etc/pki/tls/certs/ca-bundle.crt",  # The same, without ca-trust
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)
_DIRECTORY: Final = "/etc/ssl/certs"


def export_trust_store() -> None:
    """Point all TLS libraries at `SSL_CERT_FILE` and `SSL_CERT_DIR`, or else at the host's CAs.

    Call this before any thread starts. On a host without a bundle, the libraries keep their own.
    """
    os.environ["SSL_CERT_DIR"] = os.environ.get("SSL_CERT_DIR") or _DIRECTORY
    if bundle := os.environ.get("SSL_CERT_FILE") or next(filter(os.path.isfile, _BUNDLES), None):
        os.environ["SSL_CERT_FILE"] = os.environ["REQUESTS_CA_BUNDLE"] = bundle

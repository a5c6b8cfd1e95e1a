"""One talk with an ACME server: an order for a name, the proof that it is ours, the certificate.

Owns the protocol, by certbot's library, and what its failures mean to an operator. All calls block:
they run in a thread. Never decides when to ask (`acme`), and keeps nothing.

Source: RFC 8555; RFC 8737 (TLS-ALPN-01); RFC 9773 (renewal information).
"""

from __future__ import annotations

import hashlib
import ssl
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

import requests
from acme import challenges, client, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from josepy import jwa, jwk
from josepy.errors import Error as JoseError
from josepy.json_util import decode_b64jose
from josepy.util import ComparableECKey

import neuro
from neuro.engine.settings import Certificate
from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

HTTP_01: Final = "http-01"
TLS_ALPN_01: Final = "tls-alpn-01"
DNS_01: Final = "dns-01"
METHODS: Final = (HTTP_01, TLS_ALPN_01)
"""Of a web server."""
TIMEOUT_S: Final = 30
"""For one request to the server."""
ORDER_S: Final = 120
"""Let's Encrypt looks from several places, one after another when it is busy."""
_NONCE_TRIES: Final = 4
_ACME_IDENTIFIER: Final = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")
_OCTET_STRING_OF_32: Final = b"\x04\x20"


class AcmeFailed(NeuroCacheError):
    """No certificate came of it; `is_limited`: the server wants to be left alone for a while;
    `is_counted`: it has refused, and does so for hours after a few times."""

    code = "acme_failed"
    is_limited: bool = False
    is_counted: bool = False


@dataclass(frozen=True, slots=True)
class Proof:
    """What the server looks for at a name: a text at a path or in the DNS, or a certificate in a
    handshake."""

    name: str
    token: str
    text: bytes = b""
    certificate: Certificate | None = None
    is_in_dns: bool = False


@challenges.ChallengeResponse.register
class _TlsAlpnResponse(challenges.KeyAuthorizationChallengeResponse):
    typ = TLS_ALPN_01


@challenges.Challenge.register
class _TlsAlpn(challenges.KeyAuthorizationChallenge):
    """The library has this challenge no more; what it needs is a certificate (RFC 8737)."""

    typ = TLS_ALPN_01
    response_cls = _TlsAlpnResponse

    def validation(self, account_key: jwk.JWK, **_: Any) -> bytes:
        return self.key_authorization(account_key).encode()


class _Network(client.ClientNetwork):
    """Nonces grow old at a busy server: the library tries twice, which is not always enough."""

    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        for _ in range(_NONCE_TRIES - 1):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)


class AcmeServer:
    """A server, and our account there. One thread at a time.

    Raises:
        AcmeFailed: from the constructor and every method.
    """

    def __init__(
        self,
        url: str,
        *,
        ca_file: Path | None,
        account_key: bytes,
        email: str,
        binding_file: Path | None = None,
    ) -> None:
        key = serialization.load_pem_private_key(account_key, password=None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)  # ours alone, see AcmeKeeper
        self._key = jwk.JWKEC(key=ComparableECKey(key))
        network = _Network(
            self._key,
            alg=jwa.ES256,
            verify_ssl=_find_authorities(ca_file),  # type: ignore[arg-type]  # a path will do
            user_agent=f"NeuroCache/{neuro.__version__}",
            timeout=TIMEOUT_S,
        )
        self.terms = ""
        with _Translated(url):
            directory = client.ClientV2.get_directory(url, network)
            self._client = client.ClientV2(directory, network)
            meta = getattr(directory, "meta", None)
            self.terms = getattr(meta, "terms_of_service", None) or ""
            binding = None if binding_file is None else self._bind(binding_file)
            self._enter(email, binding)

    def _bind(self, file: Path) -> dict[str, Any]:
        """What says that this account belongs to a known customer (RFC 8555 section 7.3.4)."""
        key_id, hmac_key = _read_binding(file)
        public, directory = self._key.public_key(), self._client.directory
        return messages.ExternalAccountBinding.from_data(public, key_id, hmac_key, directory)

    def _enter(self, email: str, binding: dict[str, Any] | None) -> None:
        """Finds the account of the key, or makes it. Whoever configures `acme` agrees to terms."""
        wanted = messages.NewRegistration.from_data(
            email=email or None, external_account_binding=binding, terms_of_service_agreed=True
        )
        try:
            self._client.new_account(wanted)
        except errors.ConflictError as known:
            self._client.net.account = messages.RegistrationResource(
                body=messages.Registration(), uri=known.location
            )

    def obtain(self, name: str, method: str, show: Callable[[Proof], None]) -> tuple[bytes, bytes]:
        """A new certificate with its chain, and its key, both in PEM.

        Args:
            method: `DNS_01` or one of `METHODS`; one of these where the server does not offer it.
            show: called with what the server will look for; returns when it can be seen.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        csr = (
            x509.CertificateSigningRequestBuilder()
            .subject_name(x509.Name([]))
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
            .sign(key, hashes.SHA256())
        )
        pem = serialization.Encoding.PEM
        # The library counts in local time without a zone.
        deadline = datetime.now() + timedelta(seconds=ORDER_S)  # noqa: DTZ005
        with _Translated(name):
            order = self._client.new_order(csr.public_bytes(pem))
            for authorization in order.authorizations:
                if authorization.body.status != messages.STATUS_VALID:
                    self._prove(name, authorization.body.challenges, method, show)
            order = self._client.poll_and_finalize(order, deadline)
        plain = serialization.NoEncryption()
        return order.fullchain_pem.encode(), key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, plain
        )

    def find_renewal(self, chain_pem: bytes) -> datetime | None:
        """When the server would like the certificate to be renewed, if it says so."""
        with _Translated("renewal information"):
            return self._client.renewal_time(chain_pem)[0]

    def _prove(self, name: str, offered: Any, method: str, show: Callable[[Proof], None]) -> None:
        by_type = {each.chall.typ: each for each in offered}
        chosen = next((by_type[each] for each in (method, *METHODS) if each in by_type), None)
        if chosen is None:
            raise AcmeFailed(
                f"the ACME server offers no supported challenge for `{name}`: expected http-01 or "
                "tls-alpn-01"
            )
        response, validation = chosen.chall.response_and_validation(self._key)
        token = chosen.chall.encode("token")
        if chosen.chall.typ != TLS_ALPN_01:
            show(Proof(name, token, validation.encode(), is_in_dns=chosen.chall.typ == DNS_01))
        else:
            show(Proof(name, token, certificate=make_proof_certificate(name, validation)))
        self._client.answer_challenge(chosen, response)


def _read_binding(file: Path) -> tuple[str, str]:
    """Key id and HMAC key, the latter in base64url as every authority gives it."""
    try:
        words = file.read_text(encoding="ascii").split()
        key_id, hmac_key = words
        if not decode_b64jose(hmac_key):
            raise ValueError
    except OSError as error:
        raise AcmeFailed(f"cannot read `{file}`: {error.strerror}") from error
    except (ValueError, JoseError) as error:
        raise AcmeFailed(
            f"invalid external account binding file `{file}`: expected two words, the key ID and "
            "the base64url HMAC key from your CA"
        ) from error
    return key_id, hmac_key


def _find_authorities(ca_file: Path | None) -> str | bool:
    """The file named, else the system's, else those that come with the HTTP client."""
    return str(ca_file) if ca_file else ssl.get_default_verify_paths().cafile or True


def make_proof_certificate(name: str, key_authorization: bytes) -> Certificate:
    """What is shown to who asks with the protocol `acme-tls/1`. Source: RFC 8737 section 3."""
    key = ec.generate_private_key(ec.SECP256R1())
    title = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ACME challenge")])
    digest = hashlib.sha256(key_authorization).digest()
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(title)
        .issuer_name(title)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=7))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        .add_extension(
            x509.UnrecognizedExtension(_ACME_IDENTIFIER, _OCTET_STRING_OF_32 + digest),
            critical=True,
        )
        .sign(key, hashes.SHA256())
    )
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    return Certificate(
        (name,),
        certificate.public_bytes(pem),
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain),
    )


class _Translated:
    """Turns what the library and its HTTP client raise into sentences for an operator."""

    def __init__(self, subject: str) -> None:
        self._subject = subject

    def __enter__(self) -> None:
        """Nothing to do yet."""

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, errors.ValidationError):
            text = f"`{self._subject}`: {_explain_validation(error)}"
            raise AcmeFailed(text, is_counted=True) from error
        if isinstance(error, messages.Error) and error.code == "externalAccountRequired":
            raise AcmeFailed(
                f"`{self._subject}`: the ACME server requires external account binding (EAB): get "
                "a key ID and an HMAC key from the CA, write both to a file, and pass it with "
                "`--tls-eab FILE`"
            ) from error
        if isinstance(error, messages.Error):
            text = f"`{self._subject}`: {error.detail or error.description or error.typ}"
            is_limited = error.code == "rateLimited"
            raise AcmeFailed(text, is_limited=is_limited, is_counted=True) from error
        if isinstance(error, errors.TimeoutError):
            raise AcmeFailed(
                f"`{self._subject}`: the ACME server did not complete the order within {ORDER_S} s"
            ) from error
        if isinstance(error, requests.ConnectionError):
            raise AcmeFailed(f"`{self._subject}`: {_explain_connection(error)}") from error
        if isinstance(error, errors.Error | requests.RequestException | JoseError):
            raise AcmeFailed(f"`{self._subject}`: {error}") from error


def _explain_connection(error: requests.ConnectionError) -> str:
    """The cause, such as a name without an address, and nothing of urllib3's pools."""
    wrapped = error.args[0] if error.args else error
    cause = str(getattr(wrapped, "reason", None) or wrapped)
    return cause.partition("): ")[2] or cause


def _explain_validation(error: errors.ValidationError) -> str:
    reasons = [
        f"{challenge.chall.typ}: {challenge.error.detail or challenge.error.typ}"
        for authorization in error.failed_authzrs
        for challenge in authorization.body.challenges
        if challenge.error is not None
    ]
    if any(reason.startswith(DNS_01) for reason in reasons):
        return (
            f"the ACME server did not find the DNS-01 challenge record ({'; '.join(reasons)}); "
            "delegate the zone to the nodes (check with `neurocache doctor`); for a name outside "
            "the zone, make its `_acme-challenge` a CNAME to the zone's `_acme-challenge`"
        )
    return (
        f"the ACME server could not reach this node under that name ({'; '.join(reasons)}); check "
        "that the name resolves to this node and that port 80 (HTTP) or 443 (HTTPS) is reachable"
    )

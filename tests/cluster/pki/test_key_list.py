"""The key list: its signature, its chain of CAs, and its size at the limits."""

from __future__ import annotations

from dataclasses import replace

import pytest

from neuro.cluster.join.join_protocol import REQUEST_BYTES_MAX, encode_request
from neuro.cluster.join.managed_ca import CLIENT_COUNT_MAX, CaState
from neuro.cluster.join.token_registry import COUNT_MAX
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import CA_COUNT_MAX, KeyList, ListedKey, make_node_urn
from neuro.kvstore.mtls.certificates import CertificateError, make_client_identity


def test_only_a_chain_of_signatures_leads_from_an_old_ca_to_a_new_one() -> None:
    (certificate, first), (_, second), (_, third), (other, thief) = map(ca.make_ca, "abcd")
    start = KeyList.start(certificate)
    middle = start.with_next_ca(first, second.public_key())
    end = KeyList.from_bytes(middle.with_next_ca(second, third.public_key()).sign(third).encoded)
    assert all(end.is_endorsed_by(each.ca_hash) for each in (start, middle, end))
    assert not end.is_endorsed_by(KeyList.start(other).ca_hash)
    assert not end.sign(second).is_endorsed_by(start.ca_hash)
    tampered = end.encoded.replace(b'"serial":0', b'"serial":9')
    assert not KeyList.from_bytes(tampered).is_endorsed_by(start.ca_hash)
    # The holder of the first key cannot appoint a successor of the second.
    forged = middle.with_next_ca(first, thief.public_key()).sign(thief)
    assert not forged.is_endorsed_by(middle.ca_hash)


@pytest.mark.parametrize("text", [b"", b"[]", b"{}", b"[" * 9_000, b'{"ca_chain":[[]]}', b"\xff"])
def test_malformed_list_is_rejected(text: bytes) -> None:
    with pytest.raises(CertificateError, match="invalid list of accepted keys"):
        KeyList.from_bytes(text)


def test_longest_list_fits_in_a_secret_and_in_a_push() -> None:
    certificate, key = ca.make_ca("a")
    key_list, listed = KeyList.start(certificate), ListedKey("0" * 64, "reader")
    for _ in range(CA_COUNT_MAX + 1):
        key_list = key_list.with_next_ca(key, key.public_key())
    assert len(key_list.ca_chain) == CA_COUNT_MAX
    urns = [make_node_urn(100 + node) for node in range(2 * COUNT_MAX)]
    urns += [make_client_identity(f"{n:063}").urn for n in range(CLIENT_COUNT_MAX)]
    key_list = replace(key_list, keys=dict.fromkeys(urns, listed), removed=tuple(range(255)))
    assert len(CaState(certificate, key, key_list).to_bytes()) < SYSTEM_VALUE_BYTES_MAX
    fields = {"op": "keys", "list": key_list.sign(key).encoded.decode(), "from": "x" * 260}
    assert len(encode_request(fields, key, None)) < REQUEST_BYTES_MAX

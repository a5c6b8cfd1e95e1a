"""Seeded generator of valid and invalid TLS messages (RFC 8446 section 4) for QUIC handshakes."""

from __future__ import annotations

import random

from aioquic.tls import ClientHello, Group, HandshakeType

CLIENT_HELLO, END_OF_EARLY_DATA, FINISHED, KEY_UPDATE, MESSAGE_HASH = 1, 5, 20, 24, 254
KINDS = (
    *(int(kind) for kind in HandshakeType),
    KEY_UPDATE,
    KEY_UPDATE,
    KEY_UPDATE,
    0,
    3,
    15,
    MESSAGE_HASH,
)
LONGEST = (1 << 24) - 1
BODIES = {
    KEY_UPDATE: (b"\0", b"\1", b"\2", b""),
    FINISHED: (bytes(32), bytes(48)),
    END_OF_EARLY_DATA: (b"",),
}


def write(kind: int, body: bytes, length: int | None = None) -> bytes:
    """Encode a message. `length` overrides its length prefix."""
    told = len(body) if length is None else length
    return bytes((kind,)) + told.to_bytes(3, "big") + body


class Messages:
    """Message generator for one seed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def some(self) -> bytes:
        return b"".join(self.one() for _ in range(self.random.choice((0, 1, 1, 2, 5))))

    def one(self) -> bytes:
        draw = self.random
        kind = draw.choice(KINDS)
        body = draw.choice(BODIES.get(kind) or (b"", *map(draw.randbytes, (1, 4, 40, 300))))
        false = (0, len(body) + 1, 1 << 16, LONGEST)
        return write(kind, body, draw.choice(false) if draw.random() < 0.2 else None)

    def change(self, hello: ClientHello) -> None:
        """Mutate the ClientHello, usually slightly, so that the rest is still processed."""
        draw = self.random
        x25519, secp256r1, secp521r1 = Group.X25519, Group.SECP256R1, 25
        shares = hello.key_share or []
        changes = {
            # An unsupported or invalid key share triggers a HelloRetryRequest.
            "key_share": ([], [(Group.GREASE, b"\0")], [(x25519, bytes(32))], shares[:1]),
            "supported_groups": ([], [x25519], [secp256r1, x25519], [secp521r1, x25519]),
            "cipher_suites": ([], [0x1301], [0x1303], [0xC02F]),
            "supported_versions": ([], [0x0303], [0x0304, 0x0303]),
            "psk_key_exchange_modes": ([], [0], [0, 1]),
            "early_data": (True, False),
            "other_extensions": ([], hello.other_extensions * 2, [(57, draw.randbytes(30))]),
        }
        for name, values in changes.items():
            if draw.random() < (0.5 if name == "key_share" else 0.1):
                setattr(hello, name, draw.choice(values))

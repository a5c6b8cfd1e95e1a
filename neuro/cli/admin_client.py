"""One request to a node's admin port, over a plain socket.

Owns just enough HTTP for that. It exists because `http.client` loads ssl and email, which would
take longer than the whole command; the admin port is plain HTTP/1.1 with Content-Length.
"""

from __future__ import annotations

import json
import socket
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NoReturn

from neuro.cli.own_token import read_own_token, read_token
from neuro.errors import AdminError, AdminRefused, AdminTimeout, AdminUnreachable
from neuro.units import Address, format_duration_ms

if TYPE_CHECKING:
    from collections.abc import Iterator

ANSWER_BYTES_MAX = 32 << 20  # the text of a configuration is the longest
_READ_BYTES = 65_536
_OK: Final = 200
_INVALID: Final = 400
_FORBIDDEN: Final = (401, 403)
_FOLLOW_SILENCE_S: Final = 30.0
"""A node says something every ten seconds, if only that nothing happened."""


@dataclass(frozen=True, slots=True)
class AdminClient:
    """The admin API of one node. Its methods raise the errors of `ask`."""

    address: Address
    timeout_ms: int
    token_file: str | None = None

    def get(self, path: str) -> dict[str, Any]:
        """Send a GET request and return the JSON response."""
        return self.request(path, None)

    def post(self, path: str, document: object) -> dict[str, Any]:
        """Send a JSON document and return the JSON response."""
        return self.request(path, json.dumps(document).encode("ascii"))

    def request(self, path: str, body: bytes | None) -> dict[str, Any]:
        """Send a POST request, or a GET request if `body` is None; return the JSON response."""
        token = read_token(self.token_file)
        return ask(self.address, path, timeout_ms=self.timeout_ms, body=body, token=token)

    def fetch(self, path: str, method: str = "GET") -> tuple[int, bytes]:
        """Return the status and body of a response, whatever the status is."""
        token = read_token(self.token_file)
        return fetch(self.address, path, timeout_ms=self.timeout_ms, method=method, token=token)

    def follow(self, path: str, deadline_s: float | None = None) -> Iterator[str]:
        """Yield the lines of a streaming response, until a monotonic deadline if one is given."""
        token = read_token(self.token_file)
        return follow(
            self.address, path, timeout_ms=self.timeout_ms, token=token, deadline_s=deadline_s
        )


def fetch(
    address: Address,
    path: str,
    *,
    timeout_ms: int,
    method: str = "GET",
    body: bytes = b"",
    token: str | None = None,
) -> tuple[int, bytes]:
    """Status and body; each request says that no web page has made it.

    Args:
        address: The node's admin address.
        path: What to ask for, from the first slash.
        timeout_ms: For everything together.
        body: JSON of a POST.
        token: What the node asks of whoever may do this.

    Raises:
        AdminUnreachable: nobody listens there.
        AdminTimeout: no complete answer in time.
        AdminError: the answer is not what an admin port gives.
    """
    url = f"http://{address}{path}"
    deadline_s = time.monotonic() + timeout_ms / 1_000
    try:
        with socket.create_connection(address, timeout=timeout_ms / 1_000) as connection:
            fields = f"Host: {address}\r\nConnection: close\r\nX-NeuroCache-Action: 1\r\n"
            if method != "GET":
                fields += f"Content-Length: {len(body)}\r\n"
            if token is not None:
                fields += f"Authorization: Bearer {token}\r\n"
            head = f"{method} {path} HTTP/1.1\r\n{fields}\r\n"
            connection.sendall(head.encode("ascii") + body)
            return _read_answer(connection, deadline_s, url)
    except TimeoutError as error:
        text = format_duration_ms(timeout_ms)
        raise AdminTimeout(
            f"no answer from `{address}` within {text}", url=url, timeout_ms=timeout_ms
        ) from error
    except OSError as error:
        reason = error.strerror or str(error)
        raise AdminUnreachable(f"no node answers at `{address}`: {reason}", url=url) from error


def ask(
    address: Address, path: str, *, timeout_ms: int, body: bytes | None, token: str | None
) -> dict[str, Any]:
    """The document that the JSON API gives for a POST, or without a body for a GET.

    Where a node on this machine wants its own token, and this user may read that, it gets it.

    Raises:
        AdminRefused: the node says why it does not answer.
        AdminError: and the errors of `fetch`.
    """
    status, answer = _ask_once(address, path, timeout_ms, body, token)
    # The response may name a `token_file`. Never use it: the server may be a remote one.
    if token is None and status in _FORBIDDEN and (own := read_own_token(address)) is not None:
        status, answer = _ask_once(address, path, timeout_ms, body, own)
    if status != _OK:
        _raise_refusal(status, answer, address, path)
    if answer is None:
        raise AdminError(f"`{address}` gave no answer of a node", url=path)
    return answer


def _ask_once(
    address: Address, path: str, timeout_ms: int, body: bytes | None, token: str | None
) -> tuple[int, dict[str, Any] | None]:
    method = "GET" if body is None else "POST"
    status, data = fetch(
        address, path, timeout_ms=timeout_ms, method=method, body=body or b"", token=token
    )
    return status, _read_document(data)


def _read_document(data: bytes) -> dict[str, Any] | None:
    try:
        answer = json.loads(data)
    except ValueError:
        return None
    return answer if isinstance(answer, dict) else None


def follow(
    address: Address,
    path: str,
    *,
    timeout_ms: int,
    token: str | None,
    deadline_s: float | None = None,
) -> Iterator[str]:
    """The lines of an answer that has no end, until a monotonic deadline if there is one.

    Asked for with HTTP/1.0, so that the body is not in chunks.

    Raises:
        AdminRefused: the node says why it does not answer.
        AdminError: and the errors of `fetch`.
    """
    url = f"http://{address}{path}"
    fields = f"Host: {address}\r\nX-NeuroCache-Action: 1\r\n"
    if token is not None:
        fields += f"Authorization: Bearer {token}\r\n"
    try:
        with socket.create_connection(address, timeout=timeout_ms / 1_000) as connection:
            connection.sendall(f"GET {path} HTTP/1.0\r\n{fields}\r\n".encode("ascii"))
            data = b""
            while b"\r\n\r\n" not in data:
                data += _receive(connection, url)
            head, _, data = data.partition(b"\r\n\r\n")
            status = int(head.split(b" ", 2)[1])
            if status != _OK:
                while block := connection.recv(_READ_BYTES):
                    data += block
                _raise_refusal(status, _read_document(data), address, path)
            yield from _read_lines(connection, data, url, deadline_s)
    except TimeoutError as error:
        raise AdminTimeout(f"`{address}` has fallen silent", url=url) from error
    except OSError as error:
        reason = error.strerror or str(error)
        raise AdminUnreachable(f"no node answers at `{address}`: {reason}", url=url) from error


def _read_lines(
    connection: socket.socket, data: bytes, url: str, deadline_s: float | None
) -> Iterator[str]:
    while True:
        *lines, data = data.split(b"\n")
        yield from (line.decode("utf-8") for line in lines)
        wait_s = _FOLLOW_SILENCE_S
        if deadline_s is not None:
            wait_s = min(wait_s, deadline_s - time.monotonic())
            if wait_s <= 0:
                return
        connection.settimeout(wait_s)
        try:
            data += _receive(connection, url)
        except TimeoutError:
            if deadline_s is None:
                raise
            return


def _receive(connection: socket.socket, url: str) -> bytes:
    block = connection.recv(_READ_BYTES)
    if not block:
        raise AdminError("the node ended the connection", url=url)
    return block


def _raise_refusal(
    status: int, answer: dict[str, Any] | None, address: Address, path: str
) -> NoReturn:
    if answer is None:
        raise AdminError(f"`{address}` refused (status {status})", url=path)
    text = str(answer.get("error", f"status {status}"))
    hint = "give the node's token with `--token-file FILE`" if status in _FORBIDDEN else ""
    raise AdminRefused(text, url=path, is_question=status == _INVALID, hint=hint)


def _read_answer(connection: socket.socket, deadline_s: float, url: str) -> tuple[int, bytes]:
    data = bytearray()
    while True:
        left_s = deadline_s - time.monotonic()
        if left_s <= 0:
            raise TimeoutError
        connection.settimeout(left_s)
        block = connection.recv(_READ_BYTES)
        if not block:
            break
        data += block
        if len(data) > ANSWER_BYTES_MAX:
            raise AdminError("the answer is larger than a node's", url=url)
    head, found, body = bytes(data).partition(b"\r\n\r\n")
    first, *fields = head.split(b"\r\n")
    words = first.split(b" ", 2)
    if not found or len(words) < 2 or not words[0].startswith(b"HTTP/1.") or len(words[1]) != 3:
        raise AdminError("what listens there is not a node's admin port", url=url)
    for field in fields:
        name, _, value = field.partition(b":")
        if name.lower() == b"content-length" and int(value) != len(body):
            raise AdminError("the answer was cut short", url=url)
    return int(words[1]), body

"""A libcurl client for HTTP/1.1, HTTP/2 and HTTP/3 that keeps its connection open."""

from __future__ import annotations

import io
import time
from pathlib import Path
from typing import Any

from curl_cffi import Curl, CurlError, CurlHttpVersion, CurlOpt
from curl_cffi.curl import CURL_READFUNC_ABORT

from tests.applications.differential.messages import Request, Response, combine

PROTOCOLS = {
    "HTTP/1.1": CurlHttpVersion.V1_1,
    "HTTP/2": CurlHttpVersion.V2_PRIOR_KNOWLEDGE,
    "HTTP/3": CurlHttpVersion.V3ONLY,
}
_INTERRUPTED_BODY_BYTES = 50_000_000
_UNWANTED_DEFAULTS = ("accept", "expect")


class Client:
    """A client of one server. `base_url` has the scheme, the address and the port."""

    def __init__(self, base_url: str, protocol: str, timeout_s: int) -> None:
        self._base_url, self._protocol = base_url, protocol
        self._curl = Curl()
        self._options: dict[CurlOpt, Any] = {
            CurlOpt.HTTP_VERSION: PROTOCOLS[protocol],
            CurlOpt.HTTP_CONTENT_DECODING: 0,
            CurlOpt.PATH_AS_IS: 1,
            CurlOpt.PROXY: "",
            CurlOpt.SSL_VERIFYHOST: 0,
            CurlOpt.SSL_VERIFYPEER: 0,
            CurlOpt.TIMEOUT: timeout_s,
        }

    def close(self) -> None:
        self._curl.close()

    def send(self, request: Request) -> Response:
        """Send a request. A failed transfer is reported in `Response.error`."""
        response, heads = Response(), io.BytesIO()
        for marker in filter(None, (request.interrupt_at, request.acknowledge_at)):
            marker.unlink(missing_ok=True)

        def receive(data: bytes) -> int:
            response.encoded_body += data
            if request.acknowledge_at:
                self._parse_heads(heads.getvalue(), response)
                if response.decode():
                    request.acknowledge_at.touch()
            return len(data)

        self._curl.reset()
        output = {CurlOpt.HEADERDATA: heads, CurlOpt.WRITEFUNCTION: receive}
        for option, value in (self._options | self._translate(request) | output).items():
            self._curl.setopt(option, value)
        try:
            self._curl.perform()
        except CurlError as error:
            response.error = f"curl error {int(error.code)}"
        self._parse_heads(heads.getvalue(), response)
        return response

    def _translate(self, request: Request) -> dict[CurlOpt, Any]:
        # For libcurl, `name;` is an empty value, and `name:` removes a default header.
        lines = [f"{n}: {value}" if value else f"{n};" for n, value in request.headers.items()]
        lines += [f"{name}:" for name in _UNWANTED_DEFAULTS if name not in request.headers]
        options: dict[CurlOpt, Any] = {
            CurlOpt.URL: self._base_url + request.target,
            CurlOpt.CUSTOMREQUEST: request.method,
            CurlOpt.NOBODY: request.method == "HEAD",
            CurlOpt.HTTPHEADER: [line.encode("latin-1") for line in lines],
        }
        if request.body is not None:
            length, options[CurlOpt.UPLOAD] = len(request.body), 1
            if marker := request.interrupt_at:
                length = _INTERRUPTED_BODY_BYTES
                options[CurlOpt.READFUNCTION] = lambda size: _read_slowly(size, marker)
            else:
                options[CurlOpt.READDATA] = options[CurlOpt.SEEKDATA] = io.BytesIO(request.body)
            options[CurlOpt.INFILESIZE_LARGE] = length if request.has_length else -1
        return options

    def _parse_heads(self, text: bytes, response: Response) -> None:
        response.interims = []
        for head in text.decode("latin-1").split("\r\n\r\n")[:-1]:
            first, *lines = head.split("\r\n")
            protocol, status = first.split()[:2]
            assert protocol == self._protocol, f"libcurl used {protocol}, not {self._protocol}"
            parts = (line.partition(":") for line in lines)
            headers = combine((name, value.strip(" \t")) for name, _, value in parts)
            if status.startswith("1"):
                response.interims.append((int(status), headers))
            else:
                response.status, response.headers = int(status), headers


def _read_slowly(size: int, marker: Path) -> bytes | int:
    time.sleep(0.003)
    return CURL_READFUNC_ABORT if marker.exists() else bytes(min(size, 2_048))

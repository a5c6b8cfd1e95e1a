"""The Django origin. Compression and conditional requests are those of Django's middleware.

Django does not support ranges. See `resources` for the URLs and `origins` for the log.
"""

from __future__ import annotations

import json
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import re_path
from django.utils.http import http_date

_SITE = json.loads(Path("site.json").read_text())


def serve(request: Any, policy_name: str, number: str, extension: str) -> Any:
    body = request.read(1)
    if body:
        Path(f"www/{number}.receiving").touch()
    body += request.read()
    record = [request.method, request.META["RAW_URI"], [*request.headers.items()], zlib.crc32(body)]
    with Path("received.jsonl").open("ab", buffering=0) as log:
        log.write(json.dumps(record).encode() + b"\n")
    if request.headers.get("accept") == "text/event-stream":
        response = StreamingHttpResponse(send_events(number), content_type="text/event-stream")
        # The compression middleware would hold the events back.
        request.META.pop("HTTP_ACCEPT_ENCODING", None)
        return response

    policy = _SITE["policies"][policy_name]
    variant = request.COOKIES.get(policy["variant"]) or request.headers.get(policy["variant"], "")
    file = Path(f"www/{number}-{variant}.{extension}")
    response = HttpResponse(file.read_bytes(), _SITE["types"][extension], policy["status"])
    if request.method not in ("GET", "HEAD"):
        return response
    response["Last-Modified"] = http_date(file.stat().st_mtime)
    if policy["cache_control"]:
        response["Cache-Control"] = policy["cache_control"]
    for name, value in policy["headers"]:
        if name == "Set-Cookie":
            response.cookies.load(value)
        else:
            query = request.META["QUERY_STRING"]
            response[name] = value.replace("$is_args", "?" * bool(query)).replace("$args", query)
    return response


def send_events(number: str) -> Iterator[bytes]:
    yield b"data: first\n\n"
    while not Path(f"www/{number}.acknowledged").exists():
        time.sleep(0.002)
    yield b"data: second\n\n"


urlpatterns = [
    re_path(r"(?:.*/)?(\w+)/(\d+)/.*\.(\w+)$", serve),
    re_path("health", lambda _: HttpResponse()),
]
settings.configure(
    ALLOWED_HOSTS=["*"],
    APPEND_SLASH=False,
    MIDDLEWARE=[
        "django.middleware.gzip.GZipMiddleware",
        "django.middleware.http.ConditionalGetMiddleware",
        "django.middleware.common.CommonMiddleware",
    ],
    ROOT_URLCONF=__name__,
)
application = get_wsgi_application()

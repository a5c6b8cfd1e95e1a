"""The changes that a site's settings ask for, applied to the direct exchange.

For example, a direct request goes to the path that a rewrite rule produces. The model shares no
code with the engine, and supports only the conditions that the features and recipes use for them.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable
from dataclasses import replace
from fnmatch import fnmatchcase

from neuro.edge.sites.signed_urls import sign
from tests.applications.differential.messages import Request, Response
from tests.applications.differential.origins import Origins
from tests.applications.differential.sites import (
    PASSWORD,
    SIGNING_KEY,
    WRITTEN_PARTS,
    Combination,
    Table,
    build_table,
)

_SIGNATURE_EXPIRES_S = 4_000_000_000


class Site:
    """One site.

    Attributes:
        written: Its `[[site]]`, as the node receives it.
        table: The same with the rules of its recipe.
        origin_url: Where direct requests go.
    """

    def __init__(self, number: int, names: Combination, origins: Origins, shield: str) -> None:
        self.names, self.origin, self.host = names, names[0], f"s{number}.site.test"
        self.table, self.written = build_table(names[1:]), build_table(names[1:], WRITTEN_PARTS)
        ports = origins.ports[self.origin]
        self.origin_url = f"http://127.0.0.1:{ports[0]}"
        self.pass_cookie = ""
        replaced = {"hosts": [self.host], "name": f"site-{number}", "shield": [shield]}
        replaced["public_url"] = f"https://{self.host}"
        for table in (self.table, self.written):
            for owner in (table, *table.get("route", ())):
                owner["origins"] = [
                    re.sub(r"\d+$", str(ports["https:" in url]), url) for url in owner["origins"]
                ]
            for rule in table.get("forward_auth", ()):
                rule["url"] = rule["url"].replace(":3/", f":{origins.ports['nginx'][0]}/")
            table.update({key: value for key, value in replaced.items() if key in table})

    def get(self, section: str, key: str) -> object:
        """Return a setting, or None if it has its default."""
        return self.table.get(section, {}).get(key)

    def list_directories(self) -> list[str]:
        """Return a path prefix for each directory that a rule names."""
        found = re.findall(r"'\*?(/\w[\w/*:-]*?)/?\*'", str(self.table))
        return sorted({pattern.replace("*", "any") for pattern in found} - {"/unused"})

    def authorize(self, request: Request) -> Request:
        """Add the pass, the password and the signature that the node requires."""
        if self.pass_cookie:
            cookies = filter(None, (request.headers.get("cookie"), self.pass_cookie))
            request = request.adding({"cookie": "; ".join(cookies)})
        if "password" in self.names:
            credentials = base64.b64encode(PASSWORD.encode()).decode()
            request = request.adding({"authorization": f"Basic {credentials}"})
        if request.target.startswith("/signed/") and request.is_read:
            key, host, target = SIGNING_KEY.encode(), self.host.encode(), request.target.encode()
            signed = sign(key, "k1", host, target, _SIGNATURE_EXPIRES_S)
            request = replace(request, target=signed.decode())
        return request

    def edit_request(self, request: Request, scheme: str) -> Request:
        """Return the request that the rules are meant to send to the origin."""
        edited = request.without("authorization") if "password" in self.names else request
        forwarded = {"for": "127.0.0.1", "host": self.host, "proto": scheme}
        edited = edited.adding({f"x-forwarded-{name}": value for name, value in forwarded.items()})
        for rule in self.select("request_headers", request):
            if _matches(split_target(request.target)[0], rule.get("unless", {}).get("path", ())):
                continue
            edited = edited.without(*map(str.lower, rule.get("remove", ())))
            for name, value in rule.get("set", {}).items():
                edited = edited.adding({name.lower(): value.replace("$remote_addr", "127.0.0.1")})
            cookies = edited.headers.get("cookie", "").split("; ")
            kept = "; ".join(c for c in cookies if not _is_named(c, rule.get("remove_cookies", ())))
            edited = edited.adding({"cookie": kept}) if kept else edited.without("cookie")
        if any("copy_headers" in rule for rule in self.select("forward_auth", request)):
            edited = edited.adding({"x-user": "alice"})
        if self.uses_bucket(request):
            edited = edited.without("accept-encoding")  # An S3 server does not compress.
        if self.buffers(request):
            edited = replace(edited, has_length=True)
        target = request.target
        for rule in self.select("rewrite", request):
            target = rule["to"].replace("$1", target.removeprefix(rule["path"].rstrip("*")))
        for rule in self.select("route", request):
            target = rule.get("base_path", "") + target
        return replace(edited, target=target)

    def edit_response(self, request: Request, response: Response) -> Response:
        """Apply the header rules and CORS in place, and return the response."""
        for rule in self.select("response_headers", request):
            for name in rule.get("remove", ()):
                response.headers.pop(name.lower(), None)
            # The node applies a new Cache-Control only if that is safe; `permitted` checks it.
            added = rule.get("set", {}).items()
            response.headers |= {n.lower(): value for n, value in added if n != "Cache-Control"}
        if cors := self.table.get("cors"):
            response.headers.pop("access-control-allow-origin", None)
            if request.headers.get("origin") in cors["origins"]:
                response.headers["access-control-allow-origin"] = request.headers["origin"]
                response.headers["access-control-allow-credentials"] = "true"
                response.headers["access-control-expose-headers"] = ", ".join(cors["expose"])
        return response

    def may_reduce(self, sent: str, received: str) -> bool:
        """Whether the cache key guide lets the origin receive one target in place of another.

        This permits nothing in the response: a redirect must still have the client's parameters.
        """
        path, parameters = split_target(sent)
        kept = [parameter for parameter in parameters if not self._ignores(parameter)]
        if self.get("key", "query_sort"):
            kept.sort(key=lambda parameter: parameter.partition("=")[0])
        return split_target(received) == (path, kept)

    @property
    def may_share_by_rule(self) -> bool:
        """Whether the guide to cache rules lets the origin receive reduced requests."""
        header_rules = self.table.get("response_headers", ())
        return bool(
            "ttl" in self.table
            or self.get("key", "cookies")
            or self.get("cache", "default_ttl")
            or any("Cache-Control" in rule.get("set", ()) for rule in header_rules)
        )

    def remove_ignored_cookies(self, sent: str) -> str:
        """Return the Cookie value of a reduced request."""
        ignored = ("_ga", "_fbp", *self.table.get("key", {}).get("ignored_cookies", ()))
        return "; ".join(cookie for cookie in sent.split("; ") if not _is_named(cookie, ignored))

    def _ignores(self, parameter: str) -> bool:
        key = self.table.get("key", {})
        tracking = ("utm_*", "gclid", "fbclid") if key.get("ignore_tracking_parameters") else ()
        return (
            key.get("query") == "none"
            or _is_named(parameter, (*key.get("query_deny", ()), *tracking))
            or not _is_named(parameter, key.get("query_allow", ["*"]))
        )

    def select(self, kind: str, request: Request) -> list[Table]:
        """Return the rules of one kind whose paths, methods and parameter names match."""
        path, parameters = split_target(request.target)
        method = "GET" if request.is_read else request.method
        return [
            rule
            for rule in self.table.get(kind, ())
            if _matches(path, rule.get("path", "*"))
            and _matches(method, rule.get("methods", "*"))
            and ("query" not in rule or any(_is_named(each, rule["query"]) for each in parameters))
        ]

    def buffers(self, request: Request) -> bool:
        rules = self.select("request_buffering", request)
        return not rules or rules[0]["mode"] != "off"

    def uses_bucket(self, request: Request) -> bool:
        return "bucket" in self.table and not self.select("route", request)


def split_target(target: str) -> tuple[str, list[str]]:
    """Return the path and the parameters of a target."""
    path, _, query = target.partition("?")
    return path, [parameter for parameter in query.split("&") if parameter]


def _matches(text: str, patterns: str | Iterable[str]) -> bool:
    return any(
        fnmatchcase(text, p) for p in ([patterns] if isinstance(patterns, str) else patterns)
    )


def _is_named(pair: str, patterns: Iterable[str]) -> bool:
    return _matches(pair.partition("=")[0], patterns)

"""Type stubs for the binding of the HTTP caching rules."""

from typing import Any

def call_caching_rule(name: str, *arguments: object) -> Any: ...

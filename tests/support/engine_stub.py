"""A stand-in for the engine in tests of the Python code that calls its functions."""

from __future__ import annotations

from neuro.abi.encoding import decode, encode


class EngineStub:
    """Implements each function of `neuro.abi.calls` that a test needs as a method of its name.

    A method gets the arguments as the engine would, so a record arrives as a plain tuple.
    """

    def call_function(self, name: str, arguments: bytes) -> bytes:
        return encode(getattr(self, name)(*decode(arguments)))

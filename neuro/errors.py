"""The exception hierarchy for all expected failures.

Each exception has a stable code and typed attributes. The code that catches it formats or logs it.
Violated invariants are bugs, not expected failures; they are raised by
`neuro.util.invariants.check`.

    NeuroCacheError                 code                    attributes
    ├── ConfigError                 config_invalid          faults
    ├── UnitError                   unit_invalid            text
    ├── StartError                  start_failed            hint
    │   └── AddressInUse            address_in_use          address, option
    ├── RestartFailed               restart_failed
    ├── NativeError                 native_error
    │   ├── NativeMissing           native_missing          module
    │   └── NativeMismatch          native_mismatch         expected, found
    ├── SlabError                   slab_error
    │   ├── SlabFull                slab_full               requested_bytes
    │   ├── SlabBusy                slab_busy               pins
    │   ├── SlabClosed              slab_closed
    │   ├── ObjectTooLarge          object_too_large        requested_bytes, bytes_max
    │   ├── WrongState              wrong_state             operation
    │   ├── IncompleteBody          incomplete_body         expected_bytes, received_bytes
    │   ├── ObjectCorrupt           object_corrupt
    │   └── InvalidArgument         invalid_argument        argument
    ├── EngineError                 engine_error
    │   └── EngineFull              engine_full
    ├── HttpSyntaxError             http_syntax             section
    │   └── InvalidHeaderError      invalid_field           name, value
    ├── UpstreamError               upstream_error          origin
    │   ├── UpstreamConnectError    upstream_unreachable
    │   ├── UpstreamTimeout         upstream_timeout        phase, timeout_ms
    │   ├── UpstreamProtocolError   upstream_protocol
    │   ├── UpstreamBucketError     upstream_bucket
    │   ├── UpstreamClosed          upstream_closed         received_bytes
    │   └── UpstreamBusy            upstream_busy           limit
    │       └── UpstreamOpen        upstream_open
    ├── FrameError                  frame_error             reason
    │   ├── FrameTooLarge           frame_too_large         size_bytes, bytes_max
    │   └── FrameMalformed          frame_malformed
    ├── ClusterChangeRejected       cluster_rejected        reason, is_certain
    ├── RevisionRejected            revision_rejected       status
    └── AdminError                  admin_error             url
        ├── AdminUnreachable        admin_unreachable
        ├── AdminTimeout            admin_timeout           timeout_ms
        └── AdminRejected           admin_refused           remote_code, is_usage_error, hint

A code never changes once released: operators, dashboards and clients match on it. The keyword
arguments of the constructor become attributes of the exception:

    raise ObjectTooLarge("body exceeds the limit", requested_bytes=length, bytes_max=limit)
"""

from __future__ import annotations

from typing import ClassVar


class NeuroCacheError(Exception):
    """Base class of expected failures, with a stable `code`, a message and typed attributes.

    Raises:
        TypeError: A keyword argument is not an attribute that the class declares.
    """

    code: ClassVar[str] = "error"
    default_message: ClassVar[str] = ""
    """Used if the constructor gets no message. If this is empty too, the code is used."""

    def __init__(self, message: str = "", /, **attributes: object) -> None:
        super().__init__(message or self.default_message or self.code.replace("_", " "))
        for name, value in attributes.items():
            if name in ("code", "args") or not hasattr(type(self), name):
                raise TypeError(f"{type(self).__name__} has no attribute named {name!r}")
            setattr(self, name, value)

    @property
    def message(self) -> str:
        """The human-readable error message, without a final period."""
        return str(self.args[0])


class ConfigError(NeuroCacheError):
    """The configuration is invalid. `faults` has one message per problem."""

    code = "config_invalid"
    faults: tuple[str, ...] = ()


class UnitError(NeuroCacheError, ValueError):
    """The string `text` is not a valid size, duration or address."""

    code = "unit_invalid"
    text: str = ""


class StartError(NeuroCacheError):
    """The node could not start. `hint` suggests a fix, or is empty."""

    code = "start_failed"
    hint: str = ""


class RestartFailed(NeuroCacheError):
    """The node could not be handed over to a new process."""

    code = "restart_failed"


class AddressInUse(StartError):
    """Another process is listening on `address`. `option` is the setting that changes it."""

    code = "address_in_use"
    address: str = ""
    option: str = ""


class NativeError(NeuroCacheError):
    """The native library is unusable, or failed without a more specific error."""

    code = "native_error"


class NativeMissing(NativeError):
    """The extension `module` is not built or cannot be loaded."""

    code = "native_missing"
    module: str = ""


class NativeMismatch(NativeError):
    """The native extension was built with another interface. The numbers are the two digests."""

    code = "native_mismatch"
    expected: int = 0
    found: int = 0


class SlabError(NeuroCacheError):
    """Base class of errors from the slab, the allocator that stores cached objects."""

    code = "slab_error"


class SlabFull(SlabError):
    """The cache cannot allocate space, because every object is being read or written."""

    code = "slab_full"
    requested_bytes: int = 0


class SlabBusy(SlabError):
    """The cache storage cannot be closed, because objects are still being read or written.

    An exported memory buffer of an object also counts as a read.
    """

    code = "slab_busy"
    pins: int = 0


class SlabClosed(SlabError):
    """An operation was attempted on a closed slab."""

    code = "slab_closed"


class ObjectTooLarge(SlabError):
    """A body exceeds the size limit `bytes_max`, or its declared length."""

    code = "object_too_large"
    requested_bytes: int = 0
    bytes_max: int = 0


class WrongState(SlabError):
    """A cached object or a request is in a state that does not allow `operation`.

    An example is publishing an object whose write was already aborted.
    """

    code = "wrong_state"
    operation: str = ""


class IncompleteBody(SlabError):
    """A body ended before its declared length was reached."""

    code = "incomplete_body"
    expected_bytes: int = 0
    received_bytes: int = 0


class ObjectCorrupt(SlabError):
    """A cached object failed its integrity check and will not be served again."""

    code = "object_corrupt"


class InvalidArgument(SlabError, ValueError):
    """An argument is outside the range that the native library documents."""

    code = "invalid_argument"
    argument: str = ""


class EngineError(NeuroCacheError):
    """Base class of errors from the native edge engine."""

    code = "engine_error"


class EngineFull(EngineError):
    """A bounded queue of the engine is full."""

    code = "engine_full"


class HttpSyntaxError(NeuroCacheError, ValueError):
    """An HTTP message is malformed. `section` cites the RFC rule that it violates."""

    code = "http_syntax"
    section: str = ""


class InvalidHeaderError(HttpSyntaxError):
    """An HTTP header has an invalid name or value."""

    code = "invalid_field"
    name: str = ""
    value: str = ""


class UpstreamError(NeuroCacheError):
    """A request to an origin failed."""

    code = "upstream_error"
    origin: str = ""


class UpstreamConnectError(UpstreamError):
    """No connection to the origin could be made."""

    code = "upstream_unreachable"


class UpstreamTimeout(UpstreamError):
    """The origin took longer than `timeout_ms` in `phase` (connect, send, head, body)."""

    code = "upstream_timeout"
    phase: str = ""
    timeout_ms: int = 0


class UpstreamProtocolError(UpstreamError):
    """The origin's response is not valid HTTP/1.1, or exceeds a limit."""

    code = "upstream_protocol"


class UpstreamBucketError(UpstreamError):
    """An S3 bucket responded with an error other than a missing object."""

    code = "upstream_bucket"


class UpstreamClosed(UpstreamError):
    """The origin closed the connection before its response was complete."""

    code = "upstream_closed"
    received_bytes: int = 0


class UpstreamBusy(UpstreamError):
    """The connection limit for the origin is reached, and the wait queue is full."""

    code = "upstream_busy"
    limit: int = 0


class UpstreamOpen(UpstreamBusy):
    """No origin is available, because all their circuit breakers are open."""

    code = "upstream_open"


class FrameError(NeuroCacheError, ValueError):
    """A frame of the KV client protocol or the Raft protocol cannot be decoded or encoded.

    `reason` is a stable code such as `depth_exceeded`.
    """

    code = "frame_error"
    reason: str = ""


class FrameTooLarge(FrameError):
    """A frame's declared length exceeds `bytes_max`."""

    code = "frame_too_large"
    size_bytes: int = 0
    bytes_max: int = 0


class FrameMalformed(FrameError):
    """A frame's payload is not exactly one valid msgpack map or JSON object."""

    code = "frame_malformed"


class AdminError(NeuroCacheError):
    """A request to the admin API at `url` failed."""

    code = "admin_error"
    url: str = ""


class AdminUnreachable(AdminError):
    """No connection to the node's admin port could be made."""

    code = "admin_unreachable"


class AdminTimeout(AdminError):
    """The admin API did not respond within `timeout_ms`."""

    code = "admin_timeout"
    timeout_ms: int = 0


class AdminRejected(AdminError):
    """The admin API responded with an error.

    `is_usage_error` is true if the request itself was invalid. `hint` suggests a fix, or is empty.
    """

    code = "admin_refused"
    remote_code: str = ""
    is_usage_error: bool = False
    hint: str = ""


class ClusterChangeRejected(NeuroCacheError):
    """A cluster operation, such as removing a member or transferring leadership, failed.

    If `is_certain` is false, the outcome is unknown and the change may still take effect.
    """

    code = "cluster_rejected"
    reason: str = ""
    """The error code that the cluster returned."""
    is_certain: bool = True


class RevisionRejected(NeuroCacheError):
    """A change to the cluster configuration is not possible in the current state."""

    code = "revision_rejected"
    status: int = 409

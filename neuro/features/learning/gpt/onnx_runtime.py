"""A binding of the part of ONNX Runtime's C API that runs a graph on float32 tensors.

The library is the one in the `onnxruntime` package. That package's Python API needs NumPy, which
would add 80 MiB of files to every node, and about as much memory as ONNX Runtime itself.

Source: onnxruntime_c_api.h. `OrtApi` is a table of functions, to which releases only append.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import math
import weakref
from ctypes import CFUNCTYPE, POINTER, byref, c_char_p, c_int, c_int64, c_size_t, c_void_p
from typing import TYPE_CHECKING, Any, Final

from neuro.util.ml_runtime_loader import MlUnavailable, find_onnx_runtime

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

_API_VERSION: Final = 18
_LOG_FATAL: Final = 4  # Failures are raised, so do not log them.
_FLOAT: Final = 1
_FLOAT_BYTES: Final = 4
_TYPES: Final = {"p": c_void_p, "i": c_int, "n": c_size_t}
_FUNCTIONS: Final = {
    "GetErrorMessage": (2, "p"),
    "CreateEnv": (3, "ipp"),
    "DisableTelemetryEvents": (6, "p"),
    "CreateSessionFromArray": (8, "ppnpp"),
    "Run": (9, "ppppnpnp"),
    "CreateSessionOptions": (10, "p"),
    "DisableMemPattern": (17, "p"),
    "DisableCpuMemArena": (19, "p"),
    "SetSessionLogSeverityLevel": (22, "pi"),
    "SetIntraOpNumThreads": (24, "pi"),
    "SetInterOpNumThreads": (25, "pi"),
    "CreateTensorWithDataAsOrtValue": (49, "ppnpnip"),
    "CreateCpuMemoryInfo": (69, "iip"),
    "ReleaseStatus": (93, "p"),
    "ReleaseSession": (95, "p"),
    "ReleaseValue": (96, "p"),
    "ReleaseSessionOptions": (100, "p"),
    "AddExternalInitializersFromFilesInMemory": (279, "ppppn"),
}
"""For each function of ONNX Runtime's C API that is used: its position in the function table
`OrtApi`, and its parameter types, one letter of `_TYPES` each.
"""


class OnnxError(Exception):
    """An error status of ONNX Runtime."""


class _Api:
    """The ONNX Runtime shared library, loaded with ctypes, and its global environment object. Both
    last until the process exits.
    """

    def __init__(self) -> None:
        try:
            get_base = ctypes.CDLL(str(find_onnx_runtime())).OrtGetApiBase
        except OSError as error:
            raise MlUnavailable(f"cannot load ONNX Runtime: {error}") from error
        get_base.restype = POINTER(CFUNCTYPE(POINTER(c_void_p), ctypes.c_uint32))
        get_api = get_base()[0]
        table = get_api(_API_VERSION)
        if not table:
            raise MlUnavailable(f"ONNX Runtime lacks version {_API_VERSION} of its API")
        self.functions = {}
        for name, (position, parameters) in _FUNCTIONS.items():
            prototype = CFUNCTYPE(c_void_p, *(_TYPES[each] for each in parameters))
            self.functions[name] = prototype(table[position])
        self.environment = self.create("CreateEnv", _LOG_FATAL, b"neurocache")
        self.call("DisableTelemetryEvents", self.environment)
        self.cpu_memory = self.create("CreateCpuMemoryInfo", 0, 0)

    def call(self, name: str, *args: object) -> None:
        status = self.functions[name](*args)
        if status:
            message = ctypes.string_at(self.functions["GetErrorMessage"](status))
            self.functions["ReleaseStatus"](status)
            raise OnnxError(message.decode(errors="replace"))

    def create(self, name: str, *args: object) -> c_void_p:
        result = c_void_p()
        self.call(name, *args, byref(result))
        return result


_load_api: Final = functools.cache(_Api)


def _make_array(kind: Any, *items: object) -> object:
    return (kind * len(items))(*items)


class Session:
    """An ONNX Runtime inference session: a network with its weights. It runs on the calling thread,
    and releases the GIL meanwhile.
    """

    def __init__(self, graph: bytes, weights_location: str, weights: bytes) -> None:
        """Load an ONNX graph whose weights are stored externally, under the file name
        `weights_location`. `weights` is the content of that file.

        Raises:
            OnnxError: The graph or the weights are invalid.
            MlUnavailable: The library is missing, or could not be unpacked.
        """
        api = _load_api()
        self._api = api
        self._weights = weights
        options = api.create("CreateSessionOptions")
        try:
            api.call("SetIntraOpNumThreads", options, 1)
            api.call("SetInterOpNumThreads", options, 1)
            api.call("DisableMemPattern", options)  # It would be planned for each batch size.
            api.call("DisableCpuMemArena", options)  # It would keep the largest batch's memory.
            api.call("SetSessionLogSeverityLevel", options, _LOG_FATAL)
            api.call(
                "AddExternalInitializersFromFilesInMemory",
                options,
                _make_array(c_char_p, weights_location.encode()),
                _make_array(c_char_p, weights),
                _make_array(c_size_t, len(weights)),
                1,
            )
            self._handle = api.create(
                "CreateSessionFromArray", api.environment, graph, len(graph), options
            )
        finally:
            api.functions["ReleaseSessionOptions"](options)
        weakref.finalize(self, api.functions["ReleaseSession"], self._handle)

    def run(
        self, inputs: Mapping[bytes, tuple[bytes, Sequence[int]]], name: bytes, shape: Sequence[int]
    ) -> bytes:
        """Run the network, and return the float32 data of the output with this name and shape.

        Args:
            inputs: The data and the shape of each input, by name.

        Raises:
            OnnxError: ONNX Runtime has failed.
        """
        output = ctypes.create_string_buffer(_FLOAT_BYTES * math.prod(shape))
        with contextlib.ExitStack() as stack:
            tensors = [self._wrap(stack, *each) for each in inputs.values()]
            output_tensor = self._wrap(stack, output, shape)
            self._api.call(
                "Run",
                self._handle,
                None,
                _make_array(c_char_p, *inputs),
                _make_array(c_void_p, *tensors),
                len(inputs),
                _make_array(c_char_p, name),
                1,
                byref(output_tensor),
            )
        return output.raw

    def _wrap(self, stack: contextlib.ExitStack, data: Any, shape: Sequence[int]) -> c_void_p:
        """Wrap `data` in an ONNX Runtime tensor without copying it. The tensor is released when
        `stack` is closed.
        """
        api = self._api
        layout = (_make_array(c_int64, *shape), len(shape), _FLOAT)
        tensor = api.create(
            "CreateTensorWithDataAsOrtValue", api.cpu_memory, data, len(data), *layout
        )
        stack.callback(api.functions["ReleaseValue"], tensor)
        return tensor

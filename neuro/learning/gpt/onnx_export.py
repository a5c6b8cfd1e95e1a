"""Export of the trained GPT-2 as an ONNX file.

The graph computes logits only for the last request of each session. It is written node by node,
because torch's exporter takes seconds, needs three more packages and produces an unreadable graph.

Source: ONNX operators, opset 20.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

from neuro.learning.gpt.model import LAYER_NORM_EPSILON
from neuro.learning.gpt.protobuf import Message
from neuro.learning.prefetch.predictors.model_card import (
    CARD_NAME,
    METADATA_FIELD,
    ModelCard,
    write_card,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.learning.gpt.model import Gpt2

_OPSET: Final = 20
_IR_VERSION: Final = 9
"""Oldest IR version that supports the opset, readable by ONNX Runtime 1.17 and later."""
FLOAT: Final = 1
INT64: Final = 7
"""TensorProto.DataType."""
_ATTRIBUTE_FLOAT, _ATTRIBUTE_INT, _ATTRIBUTE_TEXT, _ATTRIBUTE_INTS = 1, 2, 3, 7
"""AttributeProto.AttributeType."""

Attribute = int | float | str | list[int]


def write_model(network: Gpt2, card: ModelCard) -> bytes:
    """Serialize a trained network and its model card as an ONNX file.

    The graph's inputs are `input_ids` (int64 [batch, time], right-padded), `position_ids` (int64
    [time]) and `last` (int64 [batch, 1], the index of each session's last request). Its output is
    `logits` (float32 [batch, vocab]).
    """
    graph = Graph("gpt2")
    for name, tensor in network.state_dict().items():
        if name != "lm_head.weight":  # Tied to wte.
            graph.add_constant(name, list(tensor.shape), tensor.contiguous().numpy().tobytes())
    graph.add_input("input_ids", INT64, ["batch", "time"])
    graph.add_input("position_ids", INT64, ["time"])
    graph.add_input("last", INT64, ["batch", 1])
    _add_computation(graph, network.config.n_layer, network.config.n_head, network.config.n_embd)
    graph.add_output("logits", FLOAT, ["batch", network.config.vocab_size])
    model = Message()
    model.add_number(1, _IR_VERSION)
    entry = Message()
    entry.add_text(1, CARD_NAME)
    entry.add_text(2, write_card(card))
    model.add_message(METADATA_FIELD, entry)  # Before the graph, so that it is found quickly.
    opset = Message()
    opset.add_number(2, _OPSET)
    model.add_message(8, opset)
    model.add_message(7, graph.finish())
    return bytes(model.data)


def _add_computation(graph: Graph, layers: int, heads: int, size: int) -> None:
    add = graph.add_node
    token_embedding = add("Gather", "transformer.wte.weight", "input_ids")
    position_embedding = add("Gather", "transformer.wpe.weight", "position_ids")
    hidden = add("Add", token_embedding, position_embedding)  # [batch, time, embedding]
    # Causal mask: each position attends to itself and earlier positions.
    rows = add("Unsqueeze", "position_ids", graph.add_ints([1]))
    columns = add("Unsqueeze", "position_ids", graph.add_ints([0]))
    causal_mask = add("GreaterOrEqual", rows, columns)  # [time, time]
    for layer in range(layers):
        name = f"transformer.h.{layer}"
        normalized = _add_norm(graph, hidden, f"{name}.ln_1")
        mixed = _add_attention(graph, normalized, f"{name}.attn", causal_mask, (heads, size))
        hidden = add("Add", hidden, mixed)
        normalized = _add_norm(graph, hidden, f"{name}.ln_2")
        widened = _add_linear(graph, normalized, f"{name}.mlp.c_fc")
        widened = add("Gelu", widened, approximate="tanh")
        hidden = add("Add", hidden, _add_linear(graph, widened, f"{name}.mlp.c_proj"))
    hidden = add("GatherND", hidden, "last", batch_dims=1)  # [batch, embedding]
    hidden = _add_norm(graph, hidden, "transformer.ln_f")
    add("Gemm", hidden, "transformer.wte.weight", transB=1, output="logits")


def _add_attention(
    graph: Graph, hidden: str, name: str, causal_mask: str, sizes: tuple[int, int]
) -> str:
    heads, size = sizes
    add = graph.add_node
    joined = _add_linear(graph, hidden, f"{name}.c_attn")
    parts = graph.add_split(joined, 3)
    shape = graph.add_ints([0, 0, heads, size // heads])  # 0 keeps the dimension.
    query, key, value = (add("Reshape", part, shape) for part in parts)
    query = add("Transpose", query, perm=[0, 2, 1, 3])  # [batch, head, time, size]
    key = add("Transpose", key, perm=[0, 2, 3, 1])
    value = add("Transpose", value, perm=[0, 2, 1, 3])
    scores = add("Mul", add("MatMul", query, key), graph.add_floats([(size // heads) ** -0.5]))
    scores = add("Where", causal_mask, scores, graph.add_floats([-1e9]))
    mixed = add("MatMul", add("Softmax", scores, axis=-1), value)
    mixed = add("Transpose", mixed, perm=[0, 2, 1, 3])
    mixed = add("Reshape", mixed, graph.add_ints([0, 0, size]))
    return _add_linear(graph, mixed, f"{name}.c_proj")


def _add_linear(graph: Graph, hidden: str, name: str) -> str:
    product = graph.add_node("MatMul", hidden, f"{name}.weight")
    return graph.add_node("Add", product, f"{name}.bias")


def _add_norm(graph: Graph, hidden: str, name: str) -> str:
    return graph.add_node(
        "LayerNormalization",
        hidden,
        f"{name}.weight",
        f"{name}.bias",
        axis=-1,
        epsilon=LAYER_NORM_EPSILON,
    )


# Minimal writer for ONNX's protobuf messages. Source: ONNX, onnx/onnx.proto; Protocol Buffers,
# "Encoding".


class Graph:
    """Builder of an ONNX GraphProto. Nodes must be added in topological order."""

    def __init__(self, name: str) -> None:
        self._message = Message()
        self._message.add_text(2, name)
        self._count = 0

    def add_node(self, operator: str, *inputs: str, output: str = "", **options: Attribute) -> str:
        """Add an ONNX operator node, and return the name of its output tensor."""
        output = output or self._make_name(operator)
        self._add_node(operator, inputs, [output], options)
        return output

    def add_split(self, source: str, count: int) -> list[str]:
        """Split a tensor into `count` equal parts along its last axis, and return their names."""
        parts = [self._make_name("Split") for _ in range(count)]
        self._add_node("Split", [source], parts, {"axis": -1, "num_outputs": count})
        return parts

    def add_constant(self, name: str, shape: Sequence[int], data: bytes, kind: int = FLOAT) -> None:
        """Add a constant tensor from row-major, little-endian `data` of ONNX type `kind`."""
        tensor = Message()
        for size in shape:
            tensor.add_number(1, size)
        tensor.add_number(2, kind)
        tensor.add_text(8, name)
        tensor.add_bytes(9, data)
        self._message.add_message(5, tensor)

    def add_ints(self, values: list[int]) -> str:
        """Add an int64 [len(values)] constant, such as a shape or axes, and return its name."""
        name = self._make_name("numbers")
        self.add_constant(name, [len(values)], struct.pack(f"<{len(values)}q", *values), INT64)
        return name

    def add_floats(self, values: list[float]) -> str:
        """Add a float32 [len(values)] constant, and return its name."""
        name = self._make_name("floats")
        self.add_constant(name, [len(values)], struct.pack(f"<{len(values)}f", *values))
        return name

    def add_input(self, name: str, kind: int, shape: Sequence[int | str]) -> None:
        """Declare a graph input of ONNX type `kind`. A string in `shape` is a dynamic axis."""
        self._message.add_message(11, _describe_value(name, kind, shape))

    def add_output(self, name: str, kind: int, shape: Sequence[int | str]) -> None:
        """Declare a graph output of ONNX type `kind`. A string in `shape` is a dynamic axis."""
        self._message.add_message(12, _describe_value(name, kind, shape))

    def finish(self) -> Message:
        """Return the completed GraphProto message."""
        return self._message

    def _make_name(self, kind: str) -> str:
        self._count += 1
        return f"{kind}_{self._count}"

    def _add_node(
        self,
        operator: str,
        inputs: Sequence[str],
        outputs: Sequence[str],
        options: dict[str, Attribute],
    ) -> None:
        node = Message()
        for name in inputs:
            node.add_text(1, name)
        for name in outputs:
            node.add_text(2, name)
        node.add_text(4, operator)
        for name, value in options.items():
            node.add_message(5, _describe_attribute(name, value))
        self._message.add_message(1, node)


def _describe_attribute(name: str, value: Attribute) -> Message:
    attribute = Message()
    attribute.add_text(1, name)
    if isinstance(value, float):
        attribute.add_float(2, value)
        attribute.add_number(20, _ATTRIBUTE_FLOAT)
    elif isinstance(value, int):
        attribute.add_number(3, value)
        attribute.add_number(20, _ATTRIBUTE_INT)
    elif isinstance(value, str):
        attribute.add_text(4, value)
        attribute.add_number(20, _ATTRIBUTE_TEXT)
    else:
        for item in value:
            attribute.add_number(8, item)
        attribute.add_number(20, _ATTRIBUTE_INTS)
    return attribute


def _describe_value(name: str, kind: int, shape: Sequence[int | str]) -> Message:
    """Build a ValueInfoProto that gives a tensor's name, type and shape."""
    axes = Message()
    for size in shape:
        axis = Message()
        if isinstance(size, int):
            axis.add_number(1, size)
        else:
            axis.add_text(2, size)
        axes.add_message(1, axis)
    tensor = Message()
    tensor.add_number(1, kind)
    tensor.add_message(2, axes)
    tensor_type = Message()
    tensor_type.add_message(1, tensor)
    value = Message()
    value.add_text(1, name)
    value.add_message(2, tensor_type)
    return value

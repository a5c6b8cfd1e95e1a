"""Trained advisers: a small network in a file of this package, evaluated in pure Python.

Owns the format of these files and their limits. `python -m neuro.train.policy` makes them.
Never learns (neuro.train).

One evaluation is some thousand multiplications, a fraction of a millisecond, once a window.
"""

from __future__ import annotations

import json
import logging
import math
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from operator import mul
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.errors import NeuroCacheError
from neuro.tuning.core.tuning_policy_interface import CHOICE_COUNTS, INPUT_COUNT, RULE, Action

if TYPE_CHECKING:
    from neuro.tuning.core.tuning_policy_interface import ActionPolicy, Observation

_log = logging.getLogger("neuro.tuning.core")

SHIPPED: Final = ("ppo",)
FORMAT: Final = "neurocache-adviser-2"
"""Another meaning of inputs or choices is another format."""
FILE_BYTES_MAX: Final = 256 << 10
LAYERS_MAX: Final = 4
WIDTH_MAX: Final = 128
INPUT_MAX: Final = 10.0
"""In standard deviations, as in training (neuro.train.ppo)."""
_WEIGHT_MAX: Final = 1e4
_GAP_MAX: Final = 20.0
"""Between two scores: no chance is so small that it has no logarithm."""


class WeightsInvalid(NeuroCacheError):
    """A file is no adviser that this version understands."""

    code = "weights_invalid"


class WeightsConfigured(NeuroCacheError):
    """An operator's configuration names the adviser; nobody else replaces it."""

    code = "weights_configured"


class Layer(NamedTuple):
    """`weights`: a row for each output; `biases`: a number for each."""

    weights: list[list[float]]
    biases: list[float]

    def apply(self, values: list[float]) -> list[float]:
        """Its outputs."""
        return [sum(map(mul, row, values)) + bias for row, bias in zip(*self, strict=True)]


@dataclass(frozen=True, slots=True)
class LearnedPolicy:
    """What was learned; the same answer to the same observation."""

    name: str
    means: list[float]
    """Of each input, in training."""
    deviations: list[float]
    layers: list[Layer]

    def advise(self, observation: Observation) -> Action:
        """The best choice for each knob; the rule's, if anything here is no number."""
        scores = self.score(observation.to_vector())
        if not all(map(math.isfinite, scores)):
            return RULE
        return Action.from_choices(*(part.index(max(part)) for part in _split(scores)))

    def score(self, vector: list[float]) -> list[float]:
        """A number for each choice of each knob, `sum(CHOICE_COUNTS)` together."""
        return self.layers[-1].apply(self.find_features(vector))

    def find_features(self, vector: list[float]) -> list[float]:
        """What the last layer sees."""
        values = [
            max(-INPUT_MAX, min(INPUT_MAX, (value - mean) / deviation))
            for value, mean, deviation in zip(vector, self.means, self.deviations, strict=True)
        ]
        for layer in self.layers[:-1]:
            values = [math.tanh(value) for value in layer.apply(values)]
        return values


def find_chances(scores: list[float]) -> list[list[float]]:
    """For each knob, how likely each choice is tried: the softmax of its scores."""
    knobs = [[math.exp(max(-_GAP_MAX, one - max(part))) for one in part] for part in _split(scores)]
    return [[one / sum(odds) for one in odds] for odds in knobs]


def write_weights(
    name: str,
    means: list[float],
    deviations: list[float],
    layers: list[Layer],
    made: dict[str, Any],
) -> str:
    """The text of a file; `made` says by what, from what, and with which result."""
    document = {
        "format": FORMAT,
        "name": name,
        "made": made,
        "means": [_shorten(value) for value in means],
        "deviations": [_shorten(value) for value in deviations],
        "layers": [
            {
                "weights": [[_shorten(value) for value in row] for row in layer.weights],
                "biases": [_shorten(value) for value in layer.biases],
            }
            for layer in layers
        ],
    }
    return json.dumps(document, separators=(",", ":")) + "\n"


def read_weights(data: bytes) -> LearnedPolicy:
    """Checks a file and makes its adviser.

    Raises:
        WeightsInvalid: with what is wrong.
    """
    if len(data) > FILE_BYTES_MAX:
        raise WeightsInvalid(
            f"policy weights file too large: the limit is {FILE_BYTES_MAX >> 10} KiB"
        )
    try:
        document = json.loads(data)
        # What is kept is shown, too: NaN and halves of characters are no JSON for others.
        json.dumps(document, allow_nan=False, ensure_ascii=False).encode()
        if document["format"] != FORMAT:
            raise WeightsInvalid(
                f"unsupported policy weights format `{str(document['format'])[:64]}`: expected "
                f"`{FORMAT}`; create a new file with `python -m neuro.train.policy`"
            )
        return _parse(document)
    except KeyError as error:
        raise WeightsInvalid(f"invalid policy weights file: missing key {error}") from error
    except TypeError as error:
        raise WeightsInvalid("invalid policy weights file: unexpected JSON structure") from error
    except (ValueError, RecursionError) as error:
        raise WeightsInvalid(f"invalid policy weights file: {error}") from error


def load_policies(own: Path | None = None, own_name: str = "") -> list[ActionPolicy]:
    """An operator's `own`, then those of this package.

    What is missing or damaged is told in the log: a node goes on without it, as it was.

    Args:
        own_name: else that of its file, which may have begun as a copy of another's.
    """
    shipped = [path for name in SHIPPED if (path := path_of(name)).exists()]
    policies: list[ActionPolicy] = []
    for path in shipped if own is None else (own, *shipped):
        try:
            with path.open("rb") as file:
                learned = read_weights(file.read(FILE_BYTES_MAX + 1))
        except (WeightsInvalid, OSError) as error:
            facts = {"file": str(path), "reason": str(error)}
            _log.warning("cannot load policy weights", extra=facts)
            continue
        policies.append(replace(learned, name=own_name or path.stem) if path == own else learned)
    return policies


def path_of(name: str) -> Path:
    """Where the file of an adviser of this package lies."""
    return Path(__file__).with_name(f"adviser_{name}.json")


def _split(scores: list[float]) -> list[list[float]]:
    """By knobs."""
    return [scores[begin:end] for begin, end in pairwise(accumulate(CHOICE_COUNTS, initial=0))]


def _parse(document: dict[str, Any]) -> LearnedPolicy:
    means = _read_numbers(document["means"], INPUT_COUNT)
    deviations = _read_numbers(document["deviations"], INPUT_COUNT)
    if min(deviations) <= 0:
        raise ValueError("all `deviations` must be greater than 0")
    if not isinstance(document["name"], str) or not 0 < len(document["layers"]) <= LAYERS_MAX:
        raise ValueError(f"expected a string `name` and 1 to {LAYERS_MAX} `layers`")
    layers, width = [], INPUT_COUNT
    for each in document["layers"]:
        biases = _read_numbers(each["biases"], len(each["biases"]))
        if not 0 < len(biases) <= WIDTH_MAX or len(each["weights"]) != len(biases):
            raise ValueError(
                f"expected 1 to {WIDTH_MAX} biases in each layer, and one row of weights for each "
                "bias"
            )
        layers.append(Layer([_read_numbers(row, width) for row in each["weights"]], biases))
        width = len(biases)
    if width != sum(CHOICE_COUNTS):
        raise ValueError(f"expected {sum(CHOICE_COUNTS)} outputs, got {width}")
    return LearnedPolicy(document["name"], means, deviations, layers)


def _read_numbers(values: Any, count: int) -> list[float]:
    if not isinstance(values, list) or len(values) != count:
        raise ValueError(f"expected a list of {count} numbers")
    if not all(type(value) in (int, float) and abs(value) <= _WEIGHT_MAX for value in values):
        raise ValueError(f"expected only numbers with a magnitude of at most {_WEIGHT_MAX:g}")
    return [float(value) for value in values]


def _shorten(value: float) -> float:
    return float(f"{value:.5g}")

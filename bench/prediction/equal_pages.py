"""Compares four predictors on the same page views, with equal numbers of pages per view.

The fine-tuned model comes from the steps of a node's job, with its limit on examples and its test
for activation. `bench.prediction.next_page` runs the comparison.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
import torch

from neuro import native
from neuro.features.learning.gpt import training
from neuro.features.learning.gpt.examples import make_examples, select_likeliest
from neuro.features.learning.gpt.model_file import read_pretrained
from neuro.features.learning.train import gpt_job

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.features.learning.gpt.examples import Examples, Selection, View

RULE: Final = "Hand rule"
PREDICTORS: Final = (RULE, "Fitted sum", "Pretrained GPT-2", "Fine-tuned GPT-2")
COLUMNS: Final = (*PREDICTORS, "Activated")
RESAMPLES: Final = 1_000
SUM_STEPS: Final = 2_000
SUM_LEARNING_RATE: Final = 0.02


class WeightedSum(torch.nn.Module):  # type: ignore[misc]
    """Multinomial logistic regression on the inputs of GPT-2, with only the newest token."""

    def __init__(self) -> None:
        super().__init__()
        self.candidate = torch.nn.Linear(native.FEATURE_COUNT, 1)
        self.other = torch.nn.Linear(native.TOKEN_SIZE, 1)

    def forward(self, tokens: torch.Tensor, features: torch.Tensor) -> torch.Tensor:
        """Return logits like `NextPageGpt2.forward`, with the same padding and offset."""
        is_padding = features[..., 0] == 0
        logits = self.candidate(features)[..., 0].masked_fill(is_padding, -1e4)
        return torch.cat([logits, 4 + self.other(tokens[:, -1])], -1)


class Trial(NamedTuple):
    """The predictions for the page views of a test.

    Attributes:
        views: The page views, including those without a candidate. The same applies to `clicks`.
        clients: The client of each prediction, numbered from 0.
        is_activated: Whether a node would use the result of its job. If not, the predictions of the
            fine-tuned model are those of the pretrained one.
    """

    views: int
    clicks: int
    clients: np.ndarray
    selections: dict[str, Selection]
    is_activated: bool

    def count_used(self, predictor: str, pages_per_view: float) -> np.ndarray:
        """Return each client's predicted clicks, at the threshold that sends that many pages."""
        probabilities, is_clicked = self.selections[predictor]
        sent = np.argsort(-probabilities, None, kind="stable")[: int(pages_per_view * self.views)]
        used_rows = sent[is_clicked.ravel()[sent]] // probabilities.shape[1]
        used: np.ndarray = np.bincount(self.clients[used_rows], minlength=self.clients.max() + 1)
        return used

    def render(self, pages_per_view: float) -> list[str]:
        """Return the cells under `COLUMNS`: the rule's share of the clicks, and ratios to it."""
        by_rule = self.count_used(RULE, pages_per_view)
        cells = [f"{by_rule.sum() / max(1, self.clicks):.1%}"]
        for predictor in PREDICTORS[1:]:
            used = self.count_used(predictor, pages_per_view)
            lower, upper = estimate_ratio_bounds(used, by_rule)
            cells.append(f"{used.sum() / max(1, by_rule.sum()):.2f} ({lower:.2f} to {upper:.2f})")
        return [*cells, "yes" if self.is_activated else "no"]


def estimate_ratio_bounds(own: np.ndarray, other: np.ndarray) -> tuple[float, float]:
    """Return the 95% confidence interval of the ratio of two sums, by a bootstrap over clients."""
    random = np.random.default_rng(0)
    draws = (random.integers(len(own), size=len(own)) for _ in range(RESAMPLES))
    ratios = [own[draw].sum() / max(1, other[draw].sum()) for draw in draws]
    return float(np.percentile(ratios, 2.5)), float(np.percentile(ratios, 97.5))


def run_trial(earlier: Sequence[View], later: Sequence[View]) -> Trial:
    """Train on the earlier views, and predict after the later ones. The counts keep learning."""
    torch.set_num_threads(1)
    recorded = gpt_job.make_latest_examples(earlier[-gpt_job.VIEWS_MAX :], {})
    training_examples, held_out_examples = gpt_job.split_examples(recorded)
    pretrained = read_pretrained().weights
    active = pretrained
    if len(recorded.labels) >= gpt_job.EXAMPLES_MIN:
        weights = gpt_job.fine_tune(training_examples, 0, lambda *_: None)
        if gpt_job.evaluate(held_out_examples, weights, pretrained)["is_won"]:
            active = weights

    test = make_examples([*earlier, *later], {}, lambda index: index >= len(earlier))
    networks = _fit_sum(training_examples), *map(training.load_network, (pretrained, active))
    selections = [select_likeliest(test.rule, test.labels)]
    selections += [training.predict(network, test) for network in networks]
    return Trial(
        views=len(later),
        clicks=_count_clicks(later),
        clients=np.unique(test.clients, return_inverse=True)[1],
        selections=dict(zip(PREDICTORS, selections, strict=True)),
        is_activated=active is not pretrained,
    )


def _fit_sum(examples: Examples) -> WeightedSum:
    torch.manual_seed(0)
    network = WeightedSum()
    training.fit(network, examples, steps=SUM_STEPS, learning_rate=SUM_LEARNING_RATE)
    return network


def _count_clicks(views: Sequence[View]) -> int:
    """Count clicks as a node does, which does not read the referrer."""
    count = 0
    latest_s: dict[int, float] = {}
    for at_s, client, _ in views:
        if client in latest_s and at_s - latest_s[client] <= native.SESSION_GAP_S:
            count += 1
        latest_s[client] = at_s
    return count

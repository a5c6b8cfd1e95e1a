"""The policy and its value function, with all that is needed to use them later.

Owns both networks and the running moments of observations and returns: they are part of the saved
state, for a policy without the scale of what it saw is another policy.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import torch
from torch import Tensor, nn

if TYPE_CHECKING:
    from collections.abc import Sequence

_OBSERVATION_MAX = 10.0
"""In standard deviations; what is rarer tells no more than this."""
_FAVOUR = 1.5
DEVIATION_MIN: Final = 1e-4
"""Some inputs never change."""


class RunningMoments(nn.Module):
    """Mean and variance of everything seen, kept in the state of the module.

    Source: Chan, Golub, LeVeque, "Updating Formulae and a Pairwise Algorithm for Computing Sample
    Variances", 1979.
    """

    mean: Tensor
    variance: Tensor
    count: Tensor

    def __init__(self, size: int) -> None:
        super().__init__()
        self.register_buffer("mean", torch.zeros(size, dtype=torch.float64))
        self.register_buffer("variance", torch.ones(size, dtype=torch.float64))
        self.register_buffer("count", torch.zeros((), dtype=torch.float64))

    def update(self, rows: Tensor) -> None:
        """Takes in rows: float [many, size]."""
        rows = rows.double()
        count = rows.shape[0]
        total = self.count + count
        shift = rows.mean(0) - self.mean
        spread = self.variance * self.count + rows.var(0, correction=0) * count
        self.variance = (spread + shift**2 * self.count * count / total) / total
        self.mean = self.mean + shift * count / total
        self.count = total

    def deviation(self) -> Tensor:
        """Standard deviation: float32 [size], at least `DEVIATION_MIN`."""
        return (self.variance + DEVIATION_MIN**2).sqrt().float()


class ActorCritic(nn.Module):
    """Decides, and says what it expects.

    An action is one choice for each of several knobs, `choice_counts[k]` possible ones for knob k;
    given the observation, knobs are independent of each other.
    """

    def __init__(self, observation_size: int, choice_counts: Sequence[int], hidden: int) -> None:
        super().__init__()
        self.choice_counts = tuple(choice_counts)
        self.moments = RunningMoments(observation_size)
        self.return_moments = RunningMoments(1)
        # Small last weights: the first policy tries everything alike.
        self.actor = _make_network(observation_size, hidden, sum(choice_counts), gain=0.01)
        self.critic = _make_network(observation_size, hidden, 1, gain=1.0)

    @torch.no_grad()
    def favour(self, choices: Sequence[int]) -> None:
        """Makes one choice of each knob about four times as likely as another."""
        for knob, choice in enumerate(choices):
            self.actor[-1].bias[sum(self.choice_counts[:knob]) + choice] += _FAVOUR

    def normalise(self, observations: Tensor) -> Tensor:
        """In standard deviations from the mean, clipped: float32 [..., observation_size]."""
        centred = observations - self.moments.mean.float()
        return (centred / self.moments.deviation()).clamp(-_OBSERVATION_MAX, _OBSERVATION_MAX)

    @torch.no_grad()
    def learn_scales(self, observations: Tensor, returns: Tensor) -> None:
        """Takes in what was seen, and changes weights so that all decisions stay as they were.

        Else the policy would follow its own traces: where it spends its time becomes the mean, and
        what it does at the mean it then does elsewhere. CartPole, solved, was lost again that way.

        Args:
            observations: float [many, observation_size], not normalised.
            returns: float [many, 1], discounted sums of rewards so far.
        Source: van Hasselt et al., "Learning values across many orders of magnitude", 2016.
        """
        is_first = not self.moments.count
        mean, deviation = self.moments.mean.float(), self.moments.deviation()
        return_deviation = self.return_moments.deviation()
        self.moments.update(observations)
        self.return_moments.update(returns)
        if is_first:
            return  # the scale before was none
        shift = (self.moments.mean.float() - mean) / deviation
        stretch = _bound(self.moments.deviation() / deviation)
        for network in (self.actor, self.critic):
            network[0].bias += network[0].weight @ shift
            network[0].weight *= stretch
        shrinkage = _bound(return_deviation / self.return_moments.deviation())
        self.critic[-1].weight *= shrinkage
        self.critic[-1].bias *= shrinkage

    def log_probabilities(self, normalised: Tensor) -> list[Tensor]:
        """For each knob, log pi(choice | observation): float32 [batch, choices]."""
        logits = self.actor(normalised).split(self.choice_counts, dim=-1)
        return [part.log_softmax(-1) for part in logits]

    def value(self, normalised: Tensor) -> Tensor:
        """V(observation), in standard deviations of the returns: float32 [batch]."""
        values: Tensor = self.critic(normalised).squeeze(-1)
        return values

    @torch.no_grad()
    def choose(self, observation: Sequence[float]) -> list[int]:
        """The most probable choice for each knob, without trying others."""
        row = torch.as_tensor(observation, dtype=torch.float32)[None]
        return [int(part.argmax()) for part in self.log_probabilities(self.normalise(row))]


def _bound(ratio: Tensor) -> Tensor:
    """What was constant and now moves had no scale that is worth keeping."""
    return ratio.clamp(0.5, 2.0)


def _make_network(inputs: int, hidden: int, outputs: int, *, gain: float) -> nn.Sequential:
    def make_layer(size_in: int, size_out: int, layer_gain: float) -> nn.Linear:
        layer = nn.Linear(size_in, size_out)
        nn.init.orthogonal_(layer.weight, layer_gain)
        nn.init.zeros_(layer.bias)
        return layer

    return nn.Sequential(
        make_layer(inputs, hidden, 2**0.5),
        nn.Tanh(),
        make_layer(hidden, hidden, 2**0.5),
        nn.Tanh(),
        make_layer(hidden, outputs, gain),
    )

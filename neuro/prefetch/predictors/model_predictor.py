"""Prefetch candidates from a trained GPT-2 model.

This module keeps each client's recent requests in bounded memory and maps the model's vocabulary to
URLs. Its candidates are merged with those of the online predictor. Not thread-safe.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.prefetch.predictors.model_card import ModelInvalid
from neuro.prefetch.predictors.onnx_inference import OTHER, OnnxExpert
from neuro.prefetch.predictors.predictor import Candidate

if TYPE_CHECKING:
    from neuro.prefetch.predictors.model_store import ModelFolder

_log = logging.getLogger("neuro.prefetch.predictors")

NAME: Final = "gpt2"
CLIENTS_MAX: Final = 8_192
"""Sessions kept, the same as in the online predictor; 400 bytes each."""
SIZES_MAX: Final = 16_384
"""URL sizes kept. This exceeds the vocabulary, since a model without hosts applies to every host.
"""
GAP_S: Final = 30 * 60
"""Idle time after which a client starts a new session, as in training."""
SHOWN: Final = 12
"""Characters of a model's name that are displayed."""
GUESSES: Final = 5
"""Predictions per request. Lower-ranked ones are rarely worth a prefetch."""


@dataclass(slots=True)
class _Visit:
    last_s: float
    site: str = ""  # Scheme and host of the latest request.
    tokens: list[int] = field(default_factory=list)


class TrainedExpert:
    """Predictor that tracks client sessions and runs a trained model on them in batches."""

    def __init__(self, model: OnnxExpert) -> None:
        self.model = model
        self._visits: OrderedDict[int, _Visit] = OrderedDict()  # Longest idle first.
        self._asking: dict[int, None] = {}
        self._sizes: OrderedDict[str, int] = OrderedDict()  # Only URLs in the vocabulary.

    def observe(self, client: int, url: str, now_s: float, size_bytes: int) -> None:
        """Append a cacheable request to a client's session. Client 0 (unknown) is ignored."""
        if client == 0:
            return
        visit = self._visits.get(client)
        if visit is None or now_s - visit.last_s > GAP_S:
            visit = self._visits[client] = _Visit(now_s)
        self._visits.move_to_end(client)
        if len(self._visits) > CLIENTS_MAX:
            self._visits.popitem(last=False)
        token = self.model.find_token(url)
        if token != OTHER:
            self._sizes[url] = size_bytes
            self._sizes.move_to_end(url)
            if len(self._sizes) > SIZES_MAX:
                self._sizes.popitem(last=False)
        scheme, separator, rest = url.partition("://")
        visit.site = scheme + separator + rest.partition("/")[0]
        visit.last_s = now_s
        visit.tokens.append(token)
        del visit.tokens[: -self.model.card.context]
        self._asking[client] = None

    def candidates(self, p_min: float = 0.02) -> list[tuple[int, Candidate]]:
        """Return (client, candidate) pairs for the clients observed since the last call.

        A candidate's `p` is the probability that this client requests it next, which is a lower
        bound on the probability that any client does.
        """
        asking = [client for client in self._asking if client in self._visits]
        self._asking.clear()
        visits = [self._visits[client] for client in asking]
        guesses = self.model.predict([visit.tokens for visit in visits], GUESSES)
        found = []
        for client, visit, guessed in zip(asking, visits, guesses, strict=True):
            for name, p in guessed:
                scheme = visit.site.partition("://")[0]
                url = visit.site + name if name.startswith("/") else f"{scheme}://{name}"
                size_bytes = self._sizes.get(url)
                if p >= p_min and size_bytes is not None:
                    found.append((client, Candidate(url, p, size_bytes, NAME)))
        return found

    def forget_client(self, client: int) -> bool:
        """Erase a client's session, and return whether there was one."""
        return self._visits.pop(client, None) is not None


class ModelInUse:
    """Holder of the active trained model, which reloads it when the selection changes."""

    def __init__(self, folder: ModelFolder) -> None:
        self._folder = folder
        self._name = ""
        self._seen = "", 0, ""  # Name, file modification time and read error.
        self.expert: TrainedExpert | None = None
        self.fault = ""
        """Error that prevented the active model from loading, or ""."""

    def follow(self) -> None:
        """Reload the active model if it has changed. On failure, log it and use no model."""
        name = fault = ""
        try:
            name = self._folder.find_active()
        except OSError as error:  # For example, the directory belongs to another user.
            fault = str(error)
        # The modification time detects a corrupt file that has been replaced.
        seen = name, self._folder.find_stamp(name) if name else 0, fault
        if seen == self._seen:
            return
        self._seen = seen
        self._name, self.expert, self.fault = name, None, fault
        if name:
            try:
                self.expert = TrainedExpert(OnnxExpert(self._folder.read(name), name=name))
            except (ModelInvalid, OSError) as error:
                self.fault = str(error)
        if self.fault:
            _log.warning("cannot load the trained model", extra={"reason": self.fault})

    def describe(self) -> dict[str, str]:
        """Return the active model's short name and its load error, if any."""
        return {"name": self._name[:SHOWN], "error": self.fault}

    def add_to(self, found: list[tuple[int, Candidate]]) -> list[tuple[int, Candidate]]:
        """Return `found` plus the model's candidates, keeping the likelier of duplicates."""
        if self.expert is None:
            return found
        best = {(client, candidate.url): candidate for client, candidate in found}
        for client, candidate in self.expert.candidates():
            known = best.get((client, candidate.url))
            if known is None or known.p < candidate.p:
                best[client, candidate.url] = candidate
        return [(client, candidate) for (client, _), candidate in best.items()]

"""Prefetch candidates from a trained GPT-2 model.

This module keeps each client's recent requests in bounded memory and maps the model's vocabulary to
URLs. Its candidates are merged with those of the online predictor. Not thread-safe.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.learning.prefetch.predictors.model_card import ModelInvalid
from neuro.learning.prefetch.predictors.online_predictor import Candidate
from neuro.learning.prefetch.predictors.onnx_inference import OTHER, OnnxModel

if TYPE_CHECKING:
    from neuro.learning.prefetch.predictors.model_store import ModelStore
    from neuro.telemetry.schemas.prediction import LoadedModel

_log = logging.getLogger("neuro.learning")

NAME: Final = "gpt2"
CLIENTS_MAX: Final = 8_192
"""Sessions kept, the same as in the online predictor; 400 bytes each."""
SIZES_MAX: Final = 16_384
"""URL sizes kept. This exceeds the vocabulary, since a model without hosts applies to every host.
"""
GAP_S: Final = 30 * 60
"""Idle time after which a client starts a new session, as in training."""
SHORT_NAME_LENGTH: Final = 12
"""Characters of a model's name that are displayed."""
PREDICTIONS_MAX: Final = 5
"""Predictions per request. Lower-ranked ones are rarely worth a prefetch."""


@dataclass(slots=True)
class _Session:
    last_s: float
    site: str = ""  # Scheme and host of the latest request.
    tokens: list[int] = field(default_factory=list)


class ModelPredictor:
    """Predictor that tracks client sessions and runs a trained model on them in batches."""

    def __init__(self, model: OnnxModel) -> None:
        self.model = model
        self._sessions: OrderedDict[int, _Session] = OrderedDict()  # Longest idle first.
        self._pending: dict[int, None] = {}
        self._sizes: OrderedDict[str, int] = OrderedDict()  # Only URLs in the vocabulary.

    def observe(self, client: int, url: str, now_s: float, size_bytes: int) -> None:
        """Append a cacheable request to a client's session. Client 0 (unknown) is ignored."""
        if client == 0:
            return
        session = self._sessions.get(client)
        if session is None or now_s - session.last_s > GAP_S:
            session = self._sessions[client] = _Session(now_s)
        self._sessions.move_to_end(client)
        if len(self._sessions) > CLIENTS_MAX:
            self._sessions.popitem(last=False)
        token = self.model.tokenize(url)
        if token != OTHER:
            self._sizes[url] = size_bytes
            self._sizes.move_to_end(url)
            if len(self._sizes) > SIZES_MAX:
                self._sizes.popitem(last=False)
        scheme, separator, rest = url.partition("://")
        session.site = scheme + separator + rest.partition("/")[0]
        session.last_s = now_s
        session.tokens.append(token)
        del session.tokens[: -self.model.card.context]
        self._pending[client] = None

    def candidates(self, p_min: float = 0.02) -> list[tuple[int, Candidate]]:
        """Return (client, candidate) pairs for the clients observed since the last call.

        A candidate's `p` is the probability that this client requests it next, which is a lower
        bound on the probability that any client does.
        """
        pending = [client for client in self._pending if client in self._sessions]
        self._pending.clear()
        sessions = [self._sessions[client] for client in pending]
        predictions = self.model.predict([session.tokens for session in sessions], PREDICTIONS_MAX)
        found = []
        for client, session, predicted in zip(pending, sessions, predictions, strict=True):
            for name, p in predicted:
                scheme = session.site.partition("://")[0]
                url = session.site + name if name.startswith("/") else f"{scheme}://{name}"
                size_bytes = self._sizes.get(url)
                if p >= p_min and size_bytes is not None:
                    found.append((client, Candidate(url, p, size_bytes, NAME)))
        return found

    def forget_client(self, client: int) -> bool:
        """Erase a client's session, and return whether there was one."""
        return self._sessions.pop(client, None) is not None


class ActiveModel:
    """Holder of the active trained model, which reloads it when the selection changes."""

    def __init__(self, model_store: ModelStore) -> None:
        self._model_store = model_store
        self._name = ""
        self._seen = "", 0, ""  # Name, file modification time and read error.
        self.expert: ModelPredictor | None = None
        self.load_error = ""
        """Error that prevented the active model from loading, or ""."""

    def reload(self) -> None:
        """Reload the active model if it has changed. On failure, log it and use no model."""
        name = load_error = ""
        try:
            name = self._model_store.find_active()
        except OSError as error:  # For example, the directory belongs to another user.
            load_error = str(error)
        # The modification time detects a corrupt file that has been replaced.
        seen = name, self._model_store.get_mtime_ns(name) if name else 0, load_error
        if seen == self._seen:
            return
        self._seen = seen
        self._name, self.expert, self.load_error = name, None, load_error
        if name:
            try:
                self.expert = ModelPredictor(OnnxModel(self._model_store.read(name), name=name))
            except (ModelInvalid, OSError) as error:
                self.load_error = str(error)
        if self.load_error:
            _log.warning("cannot load the trained model", extra={"reason": self.load_error})

    def describe(self) -> LoadedModel:
        """Return the active model's short name and its load error, if any."""
        return {"name": self._name[:SHORT_NAME_LENGTH], "error": self.load_error}

    def merge_candidates(self, found: list[tuple[int, Candidate]]) -> list[tuple[int, Candidate]]:
        """Add the trained model's (client, prefetch candidate) pairs to those in `found`.

        If both predict the same URL for a client, the higher probability is kept. Without an active
        model, `found` is returned unchanged.
        """
        if self.expert is None:
            return found
        best = {(client, candidate.url): candidate for client, candidate in found}
        for client, candidate in self.expert.candidates():
            known = best.get((client, candidate.url))
            if known is None or known.p < candidate.p:
                best[client, candidate.url] = candidate
        return [(client, candidate) for (client, _), candidate in best.items()]

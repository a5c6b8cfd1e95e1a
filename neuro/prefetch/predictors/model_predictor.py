"""A trained model at work: the latest requests of each client, and what the model makes of them.

Owns those requests, in bounded memory, and the way from the model's names to URLs of this node. It
stands beside the predictor that counts, and answers in the same words. One thread owns it.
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
"""As many as the predictor knows; 400 bytes each."""
SIZES_MAX: Final = 16_384
"""A model knows fewer URLs, but one from logs without hosts knows them for every host."""
GAP_S: Final = 30 * 60
"""Of silence, after which a client begins anew; as in training."""
SHOWN: Final = 12
"""Letters of a model's name; more than enough to tell models apart."""
GUESSES: Final = 5
"""For each request. What comes behind them is hardly ever worth a fetch."""


@dataclass(slots=True)
class _Visit:
    last_s: float
    site: str = ""  # scheme and host of the latest request
    tokens: list[int] = field(default_factory=list)


class TrainedExpert:
    """Observes requests, and says for all of them at once what comes next."""

    def __init__(self, model: OnnxExpert) -> None:
        self.model = model
        self._visits: OrderedDict[int, _Visit] = OrderedDict()  # the longest silent first
        self._asking: dict[int, None] = {}
        self._sizes: OrderedDict[str, int] = OrderedDict()  # of URLs that the model knows

    def observe(self, client: int, url: str, now_s: float, size_bytes: int) -> None:
        """A client has asked for something that may be cached; 0 is an unknown client."""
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
        """What follows the last request of each client that asked since the last call.

        `p` is the chance that this client asks next: at most the chance that anybody does.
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
        """Forgets what a client has asked for; whether there was something."""
        return self._visits.pop(client, None) is not None


class ModelInUse:
    """The trained model that the operator has put in use, loaded when that changes."""

    def __init__(self, folder: ModelFolder) -> None:
        self._folder = folder
        self._name = ""
        self._seen = "", 0, ""  # the name, its file's stamp, and why none could be read
        self.expert: TrainedExpert | None = None
        self.fault = ""
        """Why the model in use can not be asked."""

    def follow(self) -> None:
        """Looks what is in use now; a model that can not be loaded is none, and is said."""
        name = fault = ""
        try:
            name = self._folder.find_active()
        except OSError as error:  # somebody else's directory, perhaps
            fault = str(error)
        # A damaged file may have been replaced by a whole one.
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
        """The start of the model's name, and its fault."""
        return {"name": self._name[:SHOWN], "error": self.fault}

    def add_to(self, found: list[tuple[int, Candidate]]) -> list[tuple[int, Candidate]]:
        """Candidates of clients, with those of the model; of two for one URL the likelier."""
        if self.expert is None:
            return found
        best = {(client, candidate.url): candidate for client, candidate in found}
        for client, candidate in self.expert.candidates():
            known = best.get((client, candidate.url))
            if known is None or known.p < candidate.p:
                best[client, candidate.url] = candidate
        return [(client, candidate) for (client, _), candidate in best.items()]

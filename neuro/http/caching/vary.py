"""Vary: which request fields chose a response, and whether another request chooses the same.

Owns parsing, normalising and comparing. Never makes keys: `neuro.cache.key` does, from the values
given here. Normalising must keep requests apart that an origin could tell apart in a way that
matters; that is why unknown fields only lose the blanks and line breaks that RFC 9111 names.

Browsers name other codings and get the same body, so a copy is kept by the coding that it has, and
answers all who accept that. The engine's twin is zig/src/proxy/variant.zig.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from neuro.http.headers import Headers, is_token, split_list

_BLANK: Final = b" \t"
_LANGUAGE: Final = b"accept-language"
OLD_CODINGS: Final = {b"x-gzip": b"gzip", b"x-compress": b"compress"}
"""Names that mean the same. Source: RFC 9110 sections 8.4.1.1 and 8.4.1.3."""
ENCODING: Final = b"accept-encoding"
AS_BROWSERS: Final = b"gzip, deflate, br, zstd"
"""What most of them say in that field."""
_USUAL_CODINGS: Final = frozenset((b"br", b"deflate", b"gzip", b"zstd"))
_SHARED_COPIES: Final = {b"zstd": b"gzip,zstd", b"br": b"br,gzip", b"gzip": b"gzip"}
"""By coding, the best first: the shortest list of a browser that gets such a copy."""
_Q_VALUE: Final = re.compile(rb"(?:0(?:\.[0-9]{0,3})?|1(?:\.0{0,3})?)")

SelectingValues = tuple[bytes | None, ...]


def parse_vary(fields: Headers) -> tuple[bytes, ...] | None:
    """The lower-case names in Vary, sorted, each once; None when "*" or a malformed name is there.

    Source: RFC 9110 section 12.5.5; RFC 9111 section 4.1 ("*" always fails to match).
    """
    members = fields.list_members(b"vary")
    if not members:
        return ()
    names = {member.lower() for member in members}
    if any(name == b"*" or not is_token(name) for name in names):
        return None
    return tuple(sorted(names))


def add_vary(fields: Headers, *names: bytes) -> Headers:
    """The fields with more names in Vary; as they are where it says them already.

    Source: RFC 9110 section 12.5.5.
    """
    members = fields.list_members(b"vary")
    known = {member.lower() for member in members}
    if b"*" in known or known.issuperset(name.lower() for name in names):
        return fields
    new = {name.lower(): name for name in names if name.lower() not in known}
    return fields.replace(b"Vary", b", ".join([*members, *new.values()]))


def selecting_values(names: tuple[bytes, ...], request: Headers) -> SelectingValues:
    """The normalised value of each name in the request; None where the field is absent.

    Source: RFC 9111 section 4.1.
    """
    return tuple(_normalise(name, request) for name in names)


def fitting_values(names: tuple[bytes, ...], request: Headers) -> list[SelectingValues]:
    """The values of all variants that answer the request, the best first."""
    own = selecting_values(names, request)
    copies = list(_find_copies(names, own).values())
    return copies if own in copies else [*copies, own]


def kept_values(names: tuple[bytes, ...], request: Headers, response: Headers) -> SelectingValues:
    """The values under which the response to a request is kept.

    What an origin sends plain although gzip was offered is what those get who accept gzip.
    """
    own = selecting_values(names, request)
    coding = response.combined(b"content-encoding") or b"gzip"
    return _find_copies(names, own).get(coding.lower(), own)


def _find_copies(names: tuple[bytes, ...], own: SelectingValues) -> dict[bytes, SelectingValues]:
    """The shared copies that a request accepts, by coding. Who says anything unusual shares none:
    the origin may have answered to that."""
    if ENCODING not in names:
        return {}
    at = names.index(ENCODING)
    accepted = (own[at] or b"").split(b",")
    if b"gzip" not in accepted or not _USUAL_CODINGS.issuperset(accepted):
        return {}
    return {
        coding: (*own[:at], value, *own[at + 1 :])
        for coding, value in _SHARED_COPIES.items()
        if coding in accepted
    }


def is_match(names: tuple[bytes, ...], stored: SelectingValues, request: Headers) -> bool:
    """Whether the request chooses what the stored one chose. Source: RFC 9111 section 4.1."""
    return stored in fitting_values(names, request)


def is_language_match(
    names: tuple[bytes, ...], stored: SelectingValues, request: Headers, language: bytes | None
) -> bool:
    """Whether a stored response is in the one language that the request likes best.

    All selecting fields but Accept-Language must be equal. This goes beyond equal semantics: it
    takes the origin to choose by weight, as RFC 9110 section 12.5.4 describes.
    """
    if language is None or _LANGUAGE not in names:
        return False
    at = names.index(_LANGUAGE)
    if not is_match(names[:at] + names[at + 1 :], stored[:at] + stored[at + 1 :], request):
        return False
    return best_language(request) == language.strip(_BLANK).lower()


def best_language(request: Headers) -> bytes | None:
    """The lower-case language range of the highest weight in Accept-Language, if one alone has it.

    Source: RFC 9110 sections 12.4.2 and 12.5.4.
    """
    return _find_best(tuple(request.get_all(_LANGUAGE)))


@lru_cache(maxsize=256)  # one request is compared with each variant, and its list may be long
def _find_best(values: tuple[bytes, ...]) -> bytes | None:
    weights: dict[bytes, float] = {}
    for member in (member for value in values for member in split_list(value)):
        item, *parameters = (part.strip(_BLANK) for part in member.lower().split(b";"))
        key, _, weight = parameters[0].partition(b"=") if parameters else (b"q", b"=", b"1")
        if len(parameters) > 1 or key != b"q" or _Q_VALUE.fullmatch(weight) is None:
            return None
        weights[item] = float(weight)
    best = max(weights.values(), default=0.0)
    liked = [item for item, weight in weights.items() if weight == best]
    return liked[0] if best > 0 and len(liked) == 1 and liked[0] != b"*" else None


def _normalise(name: bytes, request: Headers) -> bytes | None:
    values = request.get_all(name)
    if not values:
        return None
    if name == ENCODING:
        return _normalise_weighted(tuple(values), omits_refused=True)
    if name == _LANGUAGE:
        return _normalise_weighted(tuple(values), omits_refused=False)
    return _join_members(tuple(values))


@lru_cache(maxsize=256)  # one request is compared several times, and its lists may be long
def _join_members(values: tuple[bytes, ...]) -> bytes:
    # A comma may stand inside a value that is no list (a date): both sides keep it, in its place.
    return b",".join([member for value in values for member in split_list(value)])


@lru_cache(maxsize=256)  # browsers of one kind all say the same
def _normalise_weighted(values: tuple[bytes, ...], *, omits_refused: bool) -> bytes:
    """Weighted members without case, blanks, order and needless weights.

    With `omits_refused` a member of weight 0 is left out where silence means the same: always,
    but for "identity", "*", and any coding that a "*" would let in (RFC 9110 section 12.5.3).
    Falls back to the plain text when a member is malformed.
    """
    plain = [member for value in values for member in split_list(value)]
    weights: dict[bytes, bytes] = {}
    for member in plain:
        item, *parameters = (part.strip(_BLANK) for part in member.lower().split(b";"))
        if omits_refused:
            item = OLD_CODINGS.get(item, item)
        weight = b"1"
        if parameters:
            key, _, weight = parameters[0].partition(b"=")
            if len(parameters) > 1 or key != b"q" or _Q_VALUE.fullmatch(weight) is None:
                return b",".join(plain)
            if b"." in weight:
                weight = weight.rstrip(b"0").rstrip(b".")
        if item in weights:
            return b",".join(plain)
        weights[item] = weight
    kept = (
        item if weight == b"1" else item + b";q=" + weight
        for item, weight in weights.items()
        if not (
            omits_refused
            and weight == b"0"
            and item not in (b"*", b"identity")
            and b"*" not in weights
        )
    )
    return b",".join(sorted(kept))

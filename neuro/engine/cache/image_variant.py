"""The headers of image variants, as zig/src/rules/image_variant.zig selects them."""

from typing import Final

RESULT_HEADER: Final = b"NeuroCache-Image"


def parse_variant(accept: bytes) -> tuple[str | None, int]:
    """Return format and width from the engine's normal form of Accept. None and 0 keep them."""
    name, _, width = accept.decode("ascii").removeprefix("image/").partition(";width=")
    return None if name == "*" else name, int(width)

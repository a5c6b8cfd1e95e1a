"""Entry and exit of services whose lifetimes do not nest, such as members that a test restarts."""

from contextlib import AbstractAsyncContextManager
from typing import TypeVar

_T = TypeVar("_T")


async def enter_service(service: AbstractAsyncContextManager[_T]) -> _T:
    return await service.__aenter__()


async def exit_service(service: AbstractAsyncContextManager[object]) -> None:
    await service.__aexit__(None, None, None)

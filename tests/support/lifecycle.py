"""Entry and exit of services whose lifetimes do not nest, such as members that a test restarts."""

from contextlib import AbstractAsyncContextManager


async def enter_service[T](service: AbstractAsyncContextManager[T]) -> T:
    return await service.__aenter__()


async def exit_service(service: AbstractAsyncContextManager[object]) -> None:
    await service.__aexit__(None, None, None)

"""Bridge between the native edge engine (Zig) and the Python event loop.

The engine passes slow-path requests to Python as events. Each request runs as one asyncio task,
which sends its response back through the engine.
"""

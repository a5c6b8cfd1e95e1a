"""Bridge between the native edge engine (Zig) and the Python event loop.

It has the engine's settings, the encoding of its messages, its queries and its access records.
"""

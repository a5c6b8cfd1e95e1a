"""The typed interface of the engine, generated from zig/src/interface/interface.zig.

    records     The structs, enums and unions that Python and the engine exchange
    calls       The engine's functions
    topics      The messages that the engine sends, with the types of their replies
    constants   Limits, flags, and the layouts of the structs that are read in bulk
    readers     Converts decoded values to records, for `calls` and `topics`
    digest      The hash of all this, which `neuro.native` compares with that of the engine

Only `encoding` and `layout` are written by hand. After a change of a Zig declaration,
`make generate` updates the others, and mypy then shows the code that must follow.
"""

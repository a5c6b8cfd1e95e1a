//! Prints the description of the interface between Python and the engine, for `make generate`.

const std = @import("std");
const description = @import("neurocache").description;

pub fn main(init: std.process.Init) !void {
    var buffer: [4096]u8 = undefined;
    var output = std.Io.File.stdout().writerStreaming(init.io, &buffer);
    const out = &output.interface;
    try out.print("{{\"digest\": {d}, \"interface\": ", .{description.computeDigest()});
    try description.writeJson(out);
    try out.writeAll("}\n");
    try out.flush();
}

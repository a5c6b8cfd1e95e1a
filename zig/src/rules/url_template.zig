//! The target of a redirect or rewrite, in which `$1` to `$9` stand for what each `*` matched.

const std = @import("std");
const rules_path = @import("path.zig");
const Captures = @import("path_pattern.zig").Captures;
const Writer = std.Io.Writer;

/// Write `template` with its references replaced. A capture cannot turn a path into another host,
/// as `//evil.example` is to a browser, and cannot add a parameter to the template's query.
pub fn expand(out: *Writer, template: []const u8, captures: *const Captures) Writer.Error!void {
    const path = std.mem.sliceTo(template, '?');
    const start = out.end;
    try substitute(out, path, captures, "");
    const written = out.buffer[start..out.end];
    if (written.len > 0 and written[0] == '/') {
        const rest = std.mem.trimStart(u8, written, "/\\");
        std.mem.copyForwards(u8, written[1..], rest);
        out.end = start + 1 + rest.len;
    }
    try substitute(out, template[path.len..], captures, "&;=+");
}

/// Whether the captures add a `..` segment to the template, however a server decodes it.
///
/// The check runs on the result, because a capture can complete a segment: `/img*` captures `..`
/// from `/img..`. A parameter value in the template's query counts as a path of its own.
pub fn isTraversal(
    template: []const u8,
    captures: *const Captures,
    scratch: []u8,
) Writer.Error!bool {
    if (scratch.len < 2 * template.len) return error.WriteFailed;
    const text = scratch[0..template.len];
    @memcpy(text, template);
    const query = text[std.mem.sliceTo(template, '?').len..];
    for ("=&") |delimiter| std.mem.replaceScalar(u8, query, delimiter, '/');
    var result = Writer.fixed(scratch[template.len..]);
    try substitute(&result, text, captures, "");
    return rules_path.countParents(result.buffered()) > rules_path.countParents(text);
}

/// Write `text` with its references replaced, and the `escaped` bytes of captures percent-encoded.
fn substitute(
    out: *Writer,
    text: []const u8,
    captures: *const Captures,
    escaped: []const u8,
) Writer.Error!void {
    var at: usize = 0;
    while (at < text.len) : (at += 1) {
        if (text[at] != '$' or at + 1 == text.len or text[at + 1] < '1' or text[at + 1] > '9') {
            try out.writeByte(text[at]);
            continue;
        }
        at += 1;
        for (captures[text[at] - '1']) |byte| {
            if (std.mem.indexOfScalar(u8, escaped, byte) == null) {
                try out.writeByte(byte);
            } else {
                try out.print("%{X:0>2}", .{byte});
            }
        }
    }
}

test "captures stay inside their place in the template" {
    var buffer: [64]u8 = undefined;
    var captures: Captures = @splat("");
    captures[0] = "/\\evil.example&a=b";
    var out = Writer.fixed(&buffer);
    try expand(&out, "/$1?q=$1", &captures);
    try std.testing.expectEqualStrings(
        "/evil.example&a=b?q=/\\evil.example%26a%3Db",
        out.buffered(),
    );
    captures[0] = "%2e.";
    try std.testing.expect(try isTraversal("/public/$1", &captures, &buffer));
    try std.testing.expect(try isTraversal("/get?file=$1", &captures, &buffer));
    try std.testing.expect(!try isTraversal("/public/a$1", &captures, &buffer));
}

//! Launcher of the single binary: unpacks the program into a cache directory once, then execs it.
//!
//! The exec keeps the process id and signal handling. packaging/single_binary.py appends the
//! payload in the order `launcher [training inference] program`, where each part is an archive
//! followed by a trailer.

const std = @import("std");
const c = @import("c");
const archive = @import("archive.zig");
const libc = @import("libc.zig");
const unpack_dir = @import("unpack_dir.zig");

const program_magic = "neurocache file1";

/// The machine learning packages, from the end of the file to its start. The program asks the
/// launcher to unpack one with the argument `unpack-NAME`.
const optional_parts = [_]struct { name: []const u8, magic: []const u8 }{
    .{ .name = "inference", .magic = "neurocache infer" },
    .{ .name = "training", .magic = "neurocache train" },
};
const has_none_status = 3;

/// The last bytes of a part. Integers are little-endian.
const Trailer = extern struct {
    archive_bytes: u64,
    /// Content hash, so that identical builds share a directory.
    id: [32]u8,
    magic: [16]u8,
};

pub export fn main(_: c_int, arguments: [*:null]const ?[*:0]const u8) callconv(.c) c_int {
    if (std.mem.eql(u8, std.mem.span(arguments[1] orelse ""), "serve")) blockControlSignals();
    const self_fd = c.open("/proc/self/exe", c.O_RDONLY | c.O_CLOEXEC);
    if (self_fd < 0) libc.fail("cannot read this file: {s}", .{libc.reason(libc.errno())}, "");
    var part_buffer: [1 + optional_parts.len]archive.Part = undefined;
    const parts = findParts(self_fd, &part_buffer);

    exportProgramPath();
    var buffer: [3]libc.Path = undefined;
    const root = unpack_dir.chooseRoot(&buffer[0]);
    const word = std.mem.span(arguments[1] orelse "");
    inline for (optional_parts, 1..) |optional, index| {
        if (std.mem.eql(u8, word, "unpack-" ++ optional.name)) {
            if (index >= parts.len) return has_none_status;
            return if (libc.writeAll(1, prepare(&buffer[1], root, parts, index))) 0 else 1;
        }
    }
    if (std.mem.eql(u8, word, "remove-unused")) {
        unpack_dir.removeUnused(root, parts);
        return 0;
    }
    const path = prepare(&buffer[1], root, parts, 0);
    const program = libc.join(&buffer[2], "{s}/neurocache", .{path});
    _ = c.execv(program, @ptrCast(arguments));
    const cause = switch (libc.errno()) {
        c.EACCES => "programs may not run there (noexec?)",
        else => |code| libc.reason(code),
    };
    libc.fail("cannot start {s}: {s}", .{ program, cause }, unpack_dir.directory_hint);
}

/// Unpack `parts[index]` if files are missing, and return its directory, which stays locked.
fn prepare(
    buffer: *libc.Path,
    root: [:0]const u8,
    parts: []const archive.Part,
    index: usize,
) [:0]const u8 {
    if (unpack_dir.holdComplete(root, parts[index]) == null) {
        unpack_dir.removeUnused(root, parts);
        _ = unpack_dir.unpack(root, parts[index]);
    }
    return unpack_dir.locate(buffer, root, &parts[index].id);
}

/// Keep the signals that control a node pending until its supervisor handles them, because their
/// default action ends the process. The mask and the pending signals survive each exec.
fn blockControlSignals() void {
    var signals: c.sigset_t = undefined;
    _ = c.sigemptyset(&signals);
    for ([_]c_int{ c.SIGHUP, c.SIGUSR1, c.SIGUSR2 }) |number| _ = c.sigaddset(&signals, number);
    _ = c.sigprocmask(c.SIG_BLOCK, &signals, null);
}

/// Return the program's part, followed by those of `optional_parts` that the file has.
fn findParts(self_fd: c_int, parts: *[1 + optional_parts.len]archive.Part) []archive.Part {
    const end: u64 = @intCast(c.lseek(self_fd, 0, c.SEEK_END));
    parts[0] = findPart(self_fd, end, program_magic) orelse
        libc.fail("this file is truncated", .{}, "Download it again");
    for (optional_parts, 1..) |optional, index| {
        parts[index] = findPart(self_fd, parts[index - 1].offset, optional.magic) orelse
            return parts[0..index];
    }
    return parts;
}

/// Return the part whose trailer ends at offset `end`, or null if its magic differs.
fn findPart(self_fd: c_int, end: u64, magic: []const u8) ?archive.Part {
    if (end < @sizeOf(Trailer)) return null;
    var trailer: Trailer = undefined;
    const at = end - @sizeOf(Trailer);
    const count = c.pread(self_fd, @ptrCast(&trailer), @sizeOf(Trailer), @intCast(at));
    const is_intact = count == @sizeOf(Trailer) and std.mem.eql(u8, &trailer.magic, magic) and
        trailer.archive_bytes < at;
    if (!is_intact) return null;
    return .{
        .fd = self_fd,
        .offset = at - trailer.archive_bytes,
        .size = trailer.archive_bytes,
        .id = trailer.id,
    };
}

/// Export this file's path as NEUROCACHE_PROGRAM, which is used to start further nodes.
fn exportProgramPath() void {
    var buffer: libc.Path = undefined;
    const length = c.readlink("/proc/self/exe", &buffer, buffer.len - 1);
    if (length <= 0) return;
    buffer[@intCast(length)] = 0;
    _ = c.setenv("NEUROCACHE_PROGRAM", @ptrCast(&buffer), 1);
}

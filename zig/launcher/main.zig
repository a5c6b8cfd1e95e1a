//! Launcher of the single binary: unpacks the program into a cache directory once, then execs it.
//!
//! The exec keeps the process id and signal handling. packaging/single_binary.py appends the
//! payload in the order `launcher [training inference] program`, where each part is an archive
//! followed by a trailer.

const std = @import("std");
const c = @import("c");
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

const Part = struct { offset: u64, size: u64, id: [32]u8 };

pub export fn main(_: c_int, arguments: [*:null]const ?[*:0]const u8) callconv(.c) c_int {
    if (std.mem.eql(u8, std.mem.span(arguments[1] orelse ""), "serve")) blockControlSignals();
    const self_fd = c.open("/proc/self/exe", c.O_RDONLY | c.O_CLOEXEC);
    if (self_fd < 0) libc.fail("cannot read this file: {s}", .{libc.reason(libc.errno())}, "");
    const end: u64 = @intCast(c.lseek(self_fd, 0, c.SEEK_END));
    const part = findPart(self_fd, end, program_magic) orelse
        libc.fail("this file is truncated", .{}, "Download it again");

    exportProgramPath();
    var buffer: [2]libc.Path = undefined;
    const root = unpack_dir.chooseRoot(&buffer[0]);
    const word = std.mem.span(arguments[1] orelse "");
    inline for (optional_parts, 0..) |optional, index| {
        if (std.mem.eql(u8, word, "unpack-" ++ optional.name))
            return unpackOptional(root, self_fd, part, index);
    }
    if (std.mem.eql(u8, word, "remove-unused")) {
        removeUnused(root, self_fd, part);
        return 0;
    }
    var path_buffer: libc.Path = undefined;
    const path = libc.join(&path_buffer, "{s}/{s}", .{ root, part.id });
    const program = libc.join(&buffer[1], "{s}/neurocache", .{path});
    if (unpack_dir.hold(path) == null) {
        removeUnused(root, self_fd, part);
        _ = unpack_dir.make(root, &part.id, self_fd, part.offset, part.size);
    }
    unpack_dir.check(path);
    _ = c.execv(program, @ptrCast(arguments));
    const cause = switch (libc.errno()) {
        c.ENOENT => libc.fail("{s} has no program", .{path}, "Remove that folder, and start again"),
        c.EACCES => "programs may not run there (noexec?)",
        else => |code| libc.reason(code),
    };
    libc.fail("cannot start {s}: {s}", .{ program, cause }, unpack_dir.directory_hint);
}

/// Remove the unpacked parts of other builds, unless a process uses them.
fn removeUnused(root: [:0]const u8, self_fd: c_int, program: Part) void {
    unpack_dir.removeUnused(root, &program.id);
    var part = program;
    var buffer: libc.Path = undefined;
    for (optional_parts) |optional| {
        part = findPart(self_fd, part.offset, optional.magic) orelse return;
        unpack_dir.removeUnused(libc.join(&buffer, "{s}/{s}", .{ root, optional.name }), &part.id);
    }
}

/// Keep the signals that control a node pending until its supervisor handles them, because their
/// default action ends the process. The mask and the pending signals survive each exec.
fn blockControlSignals() void {
    var signals: c.sigset_t = undefined;
    _ = c.sigemptyset(&signals);
    for ([_]c_int{ c.SIGHUP, c.SIGUSR1, c.SIGUSR2 }) |number| _ = c.sigaddset(&signals, number);
    _ = c.sigprocmask(c.SIG_BLOCK, &signals, null);
}

/// Return the part whose trailer ends at offset `end`, or null if its magic differs.
fn findPart(self_fd: c_int, end: u64, magic: []const u8) ?Part {
    if (end < @sizeOf(Trailer)) return null;
    var trailer: Trailer = undefined;
    const at = end - @sizeOf(Trailer);
    const count = c.pread(self_fd, @ptrCast(&trailer), @sizeOf(Trailer), @intCast(at));
    const is_intact = count == @sizeOf(Trailer) and std.mem.eql(u8, &trailer.magic, magic) and
        trailer.archive_bytes < at;
    if (!is_intact) return null;
    return .{
        .offset = at - trailer.archive_bytes,
        .size = trailer.archive_bytes,
        .id = trailer.id,
    };
}

/// Unpack one of `optional_parts` if needed, and print its directory.
fn unpackOptional(above: [:0]const u8, self_fd: c_int, program: Part, index: usize) c_int {
    var part = program;
    for (optional_parts[0 .. index + 1]) |optional| {
        part = findPart(self_fd, part.offset, optional.magic) orelse return has_none_status;
    }
    var buffer: [2]libc.Path = undefined;
    const root = libc.join(&buffer[0], "{s}/{s}", .{ above, optional_parts[index].name });
    _ = c.mkdir(root, 0o700);
    const path = libc.join(&buffer[1], "{s}/{s}", .{ root, part.id });
    if (unpack_dir.hold(path) == null) {
        removeUnused(above, self_fd, program);
        _ = unpack_dir.make(root, &part.id, self_fd, part.offset, part.size);
    }
    unpack_dir.check(path);
    return if (libc.writeAll(1, path)) 0 else 1;
}

/// Export this file's path as NEUROCACHE_PROGRAM, which is used to start further nodes.
fn exportProgramPath() void {
    var buffer: libc.Path = undefined;
    const length = c.readlink("/proc/self/exe", &buffer, buffer.len - 1);
    if (length <= 0) return;
    buffer[@intCast(length)] = 0;
    _ = c.setenv("NEUROCACHE_PROGRAM", @ptrCast(&buffer), 1);
}

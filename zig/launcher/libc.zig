//! The launcher's libc wrappers, path formatting and fatal errors.
//!
//! The launcher links glibc dynamically. The program that it starts needs glibc anyway, and a
//! static build would compile a thousand files.

const std = @import("std");
const c = @import("c");
const linux = std.os.linux;

pub const Path = [std.c.PATH_MAX]u8;

/// Return an environment variable, or null if it is unset or empty.
pub fn getEnv(name: [*:0]const u8) ?[]const u8 {
    const value = std.mem.span(c.getenv(name) orelse return null);
    return if (value.len > 0) value else null;
}

pub fn errno() c_int {
    return c.__errno_location().*;
}

pub fn setErrno(code: c_int) void {
    c.__errno_location().* = code;
}

/// Format a NUL-terminated path into `buffer`. Exits if it does not fit.
pub fn join(buffer: *Path, comptime format: []const u8, parts: anytype) [:0]const u8 {
    const path = std.fmt.bufPrint(buffer[0 .. buffer.len - 1], format, parts) catch
        fail("a path is longer than {d} bytes", .{buffer.len}, "");
    buffer[path.len] = 0;
    return buffer[0..path.len :0];
}

/// Write all of `bytes`. Returns false and sets `errno` on failure.
pub fn writeAll(fd: c_int, bytes: []const u8) bool {
    var rest = bytes;
    while (rest.len > 0) {
        const count = c.write(fd, rest.ptr, rest.len);
        if (count < 0) {
            if (errno() == c.EINTR) continue;
            return false;
        }
        rest = rest[@intCast(count)..];
    }
    return true;
}

/// Return the status of a path below `directory`, or of `directory` itself if `path` is empty. A
/// final link is not followed. Returns null and sets `errno` on failure.
pub fn stat(directory: c_int, path: [:0]const u8) ?linux.Statx {
    var info: linux.Statx = undefined;
    const flags = linux.AT.SYMLINK_NOFOLLOW | linux.AT.EMPTY_PATH;
    const status = linux.statx(directory, path, flags, .BASIC_STATS, &info);
    if (status == 0) return info;
    setErrno(@intCast(@backingInt(linux.errno(status))));
    return null;
}

/// Read the start of a file that is not a link into `buffer`, or return null.
pub fn readFile(directory: c_int, path: [:0]const u8, buffer: []u8) ?[]u8 {
    const fd = c.openat(directory, path, c.O_RDONLY | c.O_NOFOLLOW | c.O_NONBLOCK | c.O_CLOEXEC);
    if (fd < 0) return null;
    defer _ = c.close(fd);
    const count = c.read(fd, buffer.ptr, buffer.len);
    return if (count < 0) null else buffer[0..@intCast(count)];
}

/// Create or replace a file, and open it for writing. Returns null and sets `errno` on failure.
pub fn createFile(directory: c_int, path: [:0]const u8, mode: c_uint) ?c_int {
    _ = c.unlinkat(directory, path, 0);
    const fd = c.openat(directory, path, c.O_WRONLY | c.O_CREAT | c.O_EXCL | c.O_CLOEXEC, mode);
    return if (fd < 0) null else fd;
}

pub fn print(comptime format: []const u8, arguments: anytype) void {
    var line: [6000]u8 = undefined;
    const text = std.fmt.bufPrint(&line, "neurocache: " ++ format ++ "\n", arguments) catch return;
    _ = writeAll(2, text);
}

/// Print an error, followed by `hint` on its own line, and exit with status 1.
pub fn fail(comptime format: []const u8, arguments: anytype, hint: []const u8) noreturn {
    print(format, arguments);
    if (hint.len > 0) {
        _ = writeAll(2, hint);
        _ = writeAll(2, "\n");
    }
    c.exit(1);
}

pub fn reason(code: c_int) []const u8 {
    return std.mem.span(c.strerror(code));
}

//! The launcher's libc bindings, path formatting and fatal errors.
//!
//! The launcher links glibc dynamically. The program that it starts needs glibc anyway, and a
//! static build would compile a thousand files.

const std = @import("std");

pub const O_RDONLY = 0;
pub const O_WRONLY = 1;
pub const O_RDWR = 2;
pub const O_CREAT = 0o100;
pub const O_EXCL = 0o200;
pub const O_DIRECTORY = if (@import("builtin").cpu.arch == .aarch64) 0o40000 else 0o200000;
pub const O_CLOEXEC = 0o2000000;
pub const LOCK_SH = 1;
pub const LOCK_EX = 2;
pub const LOCK_NB = 4;
pub const SEEK_END = 2;
pub const X_OK = 1;

pub const ENOENT = 2;
pub const EINTR = 4;
pub const EACCES = 13;
pub const EEXIST = 17;
pub const ENOTDIR = 20;
pub const ENOSPC = 28;
pub const EDQUOT = 122;

pub extern "c" fn open(path: [*:0]const u8, flags: c_int, ...) c_int;
pub extern "c" fn close(fd: c_int) c_int;
pub extern "c" fn lseek(fd: c_int, offset: i64, whence: c_int) i64;
pub extern "c" fn pread(fd: c_int, to: [*]u8, count: usize, offset: i64) isize;
extern "c" fn write(fd: c_int, from: [*]const u8, count: usize) isize;
pub extern "c" fn flock(fd: c_int, operation: c_int) c_int;
pub extern "c" fn futimens(fd: c_int, times: ?*const anyopaque) c_int;
pub extern "c" fn syncfs(fd: c_int) c_int;
pub extern "c" fn mkdir(path: [*:0]const u8, mode: c_uint) c_int;
pub extern "c" fn symlink(target: [*:0]const u8, path: [*:0]const u8) c_int;
pub extern "c" fn access(path: [*:0]const u8, mode: c_int) c_int;
pub extern "c" fn rename(from: [*:0]const u8, to: [*:0]const u8) c_int;
pub extern "c" fn remove(path: [*:0]const u8) c_int;
pub extern "c" fn realpath(path: [*:0]const u8, to: *Path) ?[*:0]u8;
pub extern "c" fn readlink(path: [*:0]const u8, to: [*]u8, size: usize) isize;
pub extern "c" fn execv(path: [*:0]const u8, arguments: [*:null]const ?[*:0]const u8) c_int;
extern "c" fn getenv(name: [*:0]const u8) ?[*:0]const u8;
pub extern "c" fn setenv(name: [*:0]const u8, value: [*:0]const u8, replace: c_int) c_int;
pub extern "c" fn geteuid() c_uint;
pub extern "c" fn isatty(fd: c_int) c_int;
pub extern "c" fn nftw(
    path: [*:0]const u8,
    visit: *const fn ([*:0]const u8, *const anyopaque, c_int, *anyopaque) callconv(.c) c_int,
    descriptors: c_int,
    flags: c_int,
) c_int;
extern "c" fn strerror(code: c_int) [*:0]const u8;
extern "c" fn __errno_location() *c_int;
extern "c" fn exit(status: c_int) noreturn;

pub const Path = [4096]u8;

/// Return an environment variable, or null if it is unset or empty.
pub fn getEnv(name: [*:0]const u8) ?[]const u8 {
    const value = std.mem.span(getenv(name) orelse return null);
    return if (value.len > 0) value else null;
}

pub fn errno() c_int {
    return __errno_location().*;
}

pub fn setErrno(code: c_int) void {
    __errno_location().* = code;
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
        const count = write(fd, rest.ptr, rest.len);
        if (count < 0) {
            if (errno() == EINTR) continue;
            return false;
        }
        rest = rest[@intCast(count)..];
    }
    return true;
}

pub fn print(comptime format: []const u8, arguments: anytype) void {
    var line: [6000]u8 = undefined;
    _ = writeAll(2, std.fmt.bufPrint(&line, "neurocache: " ++ format ++ "\n", arguments) catch return);
}

/// Print an error, followed by `hint` on its own line, and exit with status 1.
pub fn fail(comptime format: []const u8, arguments: anytype, hint: []const u8) noreturn {
    print(format, arguments);
    if (hint.len > 0) {
        _ = writeAll(2, hint);
        _ = writeAll(2, "\n");
    }
    exit(1);
}

pub fn reason(code: c_int) []const u8 {
    return std.mem.span(strerror(code));
}

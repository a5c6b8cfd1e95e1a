//! Creates and checks private directories, so that programs run only from where no other user can
//! write.
//!
//! Anyone who can write to an ancestor could replace the directory, so every ancestor is checked
//! too, with symbolic links resolved.

const std = @import("std");
const c = @import("c");
const libc = @import("libc.zig");
const linux = std.os.linux;

pub const Error = error{
    /// Another user can write to the directory.
    Shared,
    /// The directory could not be created or read; see `errno`.
    Unusable,
};

/// Which rules apply to a directory. An ancestor may be shared if it is sticky, like /tmp.
const Place = enum { above, ours };

/// Create a directory if needed, check that it is private, and return its real path.
pub fn ensurePrivate(path: [:0]const u8, buffer: *libc.Path) Error![:0]const u8 {
    const real = try find(path, buffer);
    try checkPath(real, .ours);
    return real;
}

fn find(path: [:0]const u8, buffer: *libc.Path) Error![:0]const u8 {
    if (c.realpath(path, buffer)) |real| return std.mem.span(real);
    if (libc.errno() != c.ENOENT) return error.Unusable;
    const slash = std.mem.lastIndexOfScalar(u8, std.mem.trimEnd(u8, path, "/"), '/');
    var above: libc.Path = undefined;
    const parent = if (slash) |at| path[0..@max(at, 1)] else ".";
    try checkPath(try find(libc.join(&above, "{s}", .{parent}), buffer), .above);
    if (c.mkdir(path, 0o700) != 0 and libc.errno() != c.EEXIST) return error.Unusable;
    return std.mem.span(c.realpath(path, buffer) orelse return error.Unusable);
}

fn checkPath(real: [:0]const u8, place: Place) Error!void {
    var buffer: libc.Path = undefined;
    var at: usize = 0;
    while (std.mem.indexOfScalarPos(u8, real, at, '/')) |slash| : (at = slash + 1) {
        if (real.len > 1) try check(libc.join(&buffer, "{s}", .{real[0..@max(slash, 1)]}), .above);
    }
    try check(real, place);
}

/// Check the owner and permissions of one directory, without its ancestors.
pub fn check(path: [:0]const u8, place: Place) Error!void {
    const info = try stat(path);
    if (info.mode & linux.S.IFMT != linux.S.IFDIR) {
        libc.setErrno(c.ENOTDIR);
        return error.Unusable;
    }
    // Root is always trusted. For ancestors, so is the owner of `/`: in a container root may have
    // another uid, and all unmapped users share one.
    const is_known = info.uid == c.geteuid() or info.uid == 0;
    if (!is_known and (place == .ours or info.uid != (try stat("/")).uid)) return error.Shared;
    const is_sticky = info.mode & linux.S.ISVTX != 0;
    if (place == .above and is_sticky) return;
    // Group write access is fine for a user private group, whose gid equals the uid.
    const is_group_shared = info.mode & linux.S.IWGRP != 0 and info.gid != info.uid;
    if (is_group_shared or info.mode & linux.S.IWOTH != 0) return error.Shared;
}

fn stat(path: [:0]const u8) Error!linux.Statx {
    var info: linux.Statx = undefined;
    const wanted: linux.STATX = .{ .TYPE = true, .MODE = true, .UID = true, .GID = true };
    const status = linux.statx(linux.AT.FDCWD, path, linux.AT.SYMLINK_NOFOLLOW, wanted, &info);
    if (status == 0) return info;
    libc.setErrno(@intCast(@backingInt(linux.errno(status))));
    return error.Unusable;
}

/// Return the user's home directory from the password database, ignoring $HOME.
pub fn findHome() ?[]const u8 {
    const entry = std.c.getpwuid(c.geteuid()) orelse return null;
    return std.mem.span(entry.dir orelse return null);
}

//! Whose a folder is: programs are run only from where nobody else can put any.
//!
//! Owns: that question, and the making of folders for which the answer is yes. Never: which folder is wanted.
//! Whoever may write to one of the folders above can put another in the place of ours, so each of them counts,
//! with all links resolved.

const std = @import("std");
const libc = @import("libc.zig");
const linux = std.os.linux;

pub const Error = error{
    /// Somebody else may write there.
    Shared,
    /// It cannot be made or read; `errno` says why.
    Unusable,
};

/// What a folder has to be. Above ours others may add theirs, as in /tmp, where they cannot rename what is ours.
const Place = enum { above, ours };

/// The real path of a folder, made where it is missing, if it is this user's alone.
pub fn settle(path: [:0]const u8, room: *libc.Path) Error![:0]const u8 {
    const real = try find(path, room);
    try checkWay(real, .ours);
    return real;
}

fn find(path: [:0]const u8, room: *libc.Path) Error![:0]const u8 {
    if (libc.realpath(path, room)) |real| return std.mem.span(real);
    if (libc.errno() != libc.ENOENT) return error.Unusable;
    const slash = std.mem.lastIndexOfScalar(u8, std.mem.trimEnd(u8, path, "/"), '/');
    var above: libc.Path = undefined;
    const parent = if (slash) |at| path[0..@max(at, 1)] else ".";
    try checkWay(try find(libc.join(&above, "{s}", .{parent}), room), .above);
    if (libc.mkdir(path, 0o700) != 0 and libc.errno() != libc.EEXIST) return error.Unusable;
    return std.mem.span(libc.realpath(path, room) orelse return error.Unusable);
}

fn checkWay(real: [:0]const u8, place: Place) Error!void {
    var room: libc.Path = undefined;
    var at: usize = 0;
    while (std.mem.indexOfScalarPos(u8, real, at, '/')) |slash| : (at = slash + 1) {
        if (real.len > 1) try check(libc.join(&room, "{s}", .{real[0..@max(slash, 1)]}), .above);
    }
    try check(real, place);
}

/// Looks at one folder alone.
pub fn check(path: [:0]const u8, place: Place) Error!void {
    const facts = try look(path);
    if (facts.mode & linux.S.IFMT != linux.S.IFDIR) {
        libc.setErrno(libc.ENOTDIR);
        return error.Unusable;
    }
    // Root may do everything anyway. Above ours so may whoever owns `/`: in a container root can have another number,
    // and all whom it does not know have the same.
    const is_known = facts.uid == libc.geteuid() or facts.uid == 0;
    if (!is_known and (place == .ours or facts.uid != (try look("/")).uid)) return error.Shared;
    const is_sticky = facts.mode & linux.S.ISVTX != 0;
    if (place == .above and is_sticky) return;
    // Where each user has a group of his own, of the same number, that may write as a matter of course.
    const is_group_shared = facts.mode & linux.S.IWGRP != 0 and facts.gid != facts.uid;
    if (is_group_shared or facts.mode & linux.S.IWOTH != 0) return error.Shared;
}

fn look(path: [:0]const u8) Error!linux.Statx {
    var facts: linux.Statx = undefined;
    const wanted: linux.STATX = .{ .TYPE = true, .MODE = true, .UID = true, .GID = true };
    const status = linux.statx(linux.AT.FDCWD, path, linux.AT.SYMLINK_NOFOLLOW, wanted, &facts);
    if (status == 0) return facts;
    libc.setErrno(@intCast(@backingInt(linux.errno(status))));
    return error.Unusable;
}

/// The home that this user has by the system's word, whatever the environment says.
pub fn findHome() ?[]const u8 {
    const entry = std.c.getpwuid(libc.geteuid()) orelse return null;
    return std.mem.span(entry.dir orelse return null);
}

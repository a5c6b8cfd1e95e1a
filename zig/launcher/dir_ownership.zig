//! Creates and checks private directories, so that programs run only from where no other user can
//! write.
//!
//! A path is resolved one name at a time. Each directory and link on the way is checked before it
//! is used, because anyone who can replace one of them chooses where the path leads. No other user
//! can change a path that has passed.

const std = @import("std");
const c = @import("c");
const libc = @import("libc.zig");
const linux = std.os.linux;

pub const Error = error{
    /// Another user can write to the directory, or replace a part of its path.
    Shared,
    /// The directory could not be created or read; see `errno`.
    Unusable,
};

/// Which rules apply to a directory. An ancestor may be shared if it is sticky, like /tmp.
const Place = enum { above, ours };

/// The kernel's limit on the links in a path.
const links_max = 40;

/// Create a directory if needed, check that it is private, and return its real path.
pub fn ensurePrivate(path: [:0]const u8, buffer: *libc.Path) Error![:0]const u8 {
    var resolver: Resolver = .{ .buffer = buffer };
    try check(try stat("/"), .above);
    if (!std.mem.startsWith(u8, path, "/")) {
        var current: libc.Path = undefined;
        try resolver.enter(std.mem.span(c.getcwd(&current, current.len) orelse
            return error.Unusable));
    }
    try resolver.enter(path);
    if (resolver.length == 0) try resolver.append("");
    const real = buffer[0..resolver.length :0];
    try check(try stat(real), .ours);
    return real;
}

const Resolver = struct {
    /// The real path so far, without a final slash.
    buffer: *libc.Path,
    length: usize = 0,
    link_count: usize = 0,

    /// Continue along `path`, and create the directories that are missing.
    fn enter(self: *Resolver, path: []const u8) Error!void {
        if (std.mem.startsWith(u8, path, "/")) self.truncate(0);
        var names = std.mem.tokenizeScalar(u8, path, '/');
        while (names.next()) |name| {
            if (std.mem.eql(u8, name, "..")) {
                const real = self.buffer[0..self.length];
                self.truncate(std.mem.lastIndexOfScalar(u8, real, '/') orelse 0);
            } else if (!std.mem.eql(u8, name, ".")) {
                try self.enterName(name);
            }
        }
    }

    fn enterName(self: *Resolver, name: []const u8) Error!void {
        const parent_length = self.length;
        try self.append(name);
        const path = self.buffer[0..self.length :0];
        const info = stat(path) catch created: {
            if (libc.errno() != c.ENOENT) return error.Unusable;
            if (c.mkdir(path, 0o700) != 0 and libc.errno() != c.EEXIST) return error.Unusable;
            break :created try stat(path);
        };
        if (info.mode & linux.S.IFMT != linux.S.IFLNK) return check(info, .above);
        if (!try isTrusted(info.uid, .above)) return error.Shared;
        self.link_count += 1;
        if (self.link_count > links_max) return failWith(c.ELOOP);
        var target: libc.Path = undefined;
        const count = c.readlink(path, &target, target.len);
        if (count < 0) return error.Unusable;
        self.truncate(parent_length);
        try self.enter(target[0..@intCast(count)]);
    }

    fn append(self: *Resolver, name: []const u8) Error!void {
        const end = self.length + 1 + name.len;
        if (end >= self.buffer.len) return failWith(c.ENAMETOOLONG);
        self.buffer[self.length] = '/';
        @memcpy(self.buffer[self.length + 1 .. end], name);
        self.truncate(end);
    }

    fn truncate(self: *Resolver, length: usize) void {
        self.length = length;
        self.buffer[length] = 0;
    }
};

/// Check the owner and permissions of one directory, without its ancestors.
pub fn check(info: linux.Statx, place: Place) Error!void {
    if (!try isTrusted(info.uid, place)) return error.Shared;
    if (info.mode & linux.S.IFMT != linux.S.IFDIR) return failWith(c.ENOTDIR);
    const is_sticky = info.mode & linux.S.ISVTX != 0;
    if (place == .above and is_sticky) return;
    // Group write access is fine for a user private group, whose gid equals the uid.
    const is_group_shared = info.mode & linux.S.IWGRP != 0 and info.gid != info.uid;
    if (is_group_shared or info.mode & linux.S.IWOTH != 0) return error.Shared;
}

/// Root is always trusted. For ancestors, so is the owner of `/`: in a container root may have
/// another uid, and all unmapped users share one.
fn isTrusted(uid: linux.uid_t, place: Place) Error!bool {
    return uid == c.geteuid() or uid == 0 or (place == .above and uid == (try stat("/")).uid);
}

fn stat(path: [:0]const u8) Error!linux.Statx {
    return libc.stat(c.AT_FDCWD, path) orelse error.Unusable;
}

fn failWith(code: c_int) Error {
    libc.setErrno(code);
    return error.Unusable;
}

/// Return the user's home directory from the password database, ignoring $HOME.
pub fn findHome() ?[]const u8 {
    const entry = std.c.getpwuid(c.geteuid()) orelse return null;
    return std.mem.span(entry.dir orelse return null);
}

//! The cache folder: one folder for each build, named by its content, shared by all who run it.
//!
//! Owns: which folder, its locks, leftovers, older builds. Never: the archive's format.
//!
//! A running program holds a shared lock on its build's folder, by a descriptor that it inherits and
//! never looks at; who cleans up takes only folders that it can lock alone.

const std = @import("std");
const libc = @import("libc.zig");
const archive = @import("archive.zig");
const own = @import("dir_ownership.zig");

pub const choose = "Name a folder that can be written and executed: NEUROCACHE_CACHE_DIR=/path neurocache ...";

extern "c" fn opendir(path: [*:0]const u8) ?*anyopaque;
extern "c" fn closedir(directory: *anyopaque) c_int;
extern "c" fn readdir(directory: *anyopaque) ?*std.c.dirent;
extern "c" fn fstat(fd: c_int, to: *anyopaque) c_int;

/// Where builds lie: in the folder that was named; else below the environment's cache or home, below this user's
/// own home, or in /var/tmp, the first that is his alone. Root may run with the HOME of somebody else.
pub fn chooseRoot(room: *libc.Path) [:0]const u8 {
    var wanted: libc.Path = undefined;
    // systemd.exec(5): several are parted by colons.
    const of_systemd = if (libc.setting("CACHE_DIRECTORY")) |paths| std.mem.sliceTo(paths, ':') else null;
    if (libc.setting("NEUROCACHE_CACHE_DIR") orelse of_systemd) |path| {
        const named = libc.join(&wanted, "{s}", .{path});
        if (own.settle(named, room)) |root| return root else |problem| {
            if (problem != error.Shared) refuseRoot(named, problem);
            return settleAmongOthers(named, room);
        }
    }
    if (libc.setting("XDG_CACHE_HOME")) |path| {
        if (own.settle(libc.join(&wanted, "{s}/neurocache", .{path}), room)) |root| return root else |_| {}
    } else if (settleAtHome(libc.setting("HOME"), room)) |root| return root;
    if (settleAtHome(own.findHome(), room)) |root| return root;
    return settleAmongOthers("/var/tmp", room);
}

/// In a folder where everybody keeps his own, as /tmp or the tmpfs of a container.
fn settleAmongOthers(shared: []const u8, room: *libc.Path) [:0]const u8 {
    var wanted: libc.Path = undefined;
    const path = libc.join(&wanted, "{s}/neurocache-{d}", .{ shared, libc.geteuid() });
    return own.settle(path, room) catch |problem| refuseRoot(path, problem);
}

fn settleAtHome(home: ?[]const u8, room: *libc.Path) ?[:0]const u8 {
    var wanted: libc.Path = undefined;
    const path = libc.join(&wanted, "{s}", .{home orelse return null});
    if (libc.access(path, libc.X_OK) != 0) return null; // nobody's home is made here
    return own.settle(libc.join(&wanted, "{s}/.cache/neurocache", .{home.?}), room) catch null;
}

fn refuseRoot(root: [:0]const u8, problem: own.Error) noreturn {
    switch (problem) {
        error.Unusable => refuse(root, libc.errno()),
        error.Shared => libc.fail("{s} is not this user's alone: others may write there or above it", .{root}, choose),
    }
}

/// A descriptor of the build's folder with a shared lock, or null where it is not there.
pub fn hold(path: [:0]const u8) ?c_int {
    const fd = libc.open(path, libc.O_RDONLY | libc.O_DIRECTORY);
    if (fd < 0) {
        const code = libc.errno();
        if (code == libc.ENOENT) return null;
        libc.fail("cannot open {s}: {s}", .{ path, libc.reason(code) }, choose);
    }
    _ = libc.flock(fd, libc.LOCK_SH);
    _ = libc.futimens(fd, null); // last use; a folder that cannot be written is never cleaned
    return fd;
}

/// Unpacks once, whoever comes first; the others wait.
pub fn make(root: [:0]const u8, id: []const u8, file: c_int, offset: u64, size: u64) void {
    var room: [3]libc.Path = undefined;
    const lock_path = libc.join(&room[0], "{s}/lock", .{root});
    const flags = libc.O_RDWR | libc.O_CREAT | libc.O_CLOEXEC;
    const lock = libc.open(lock_path, flags, @as(c_uint, 0o600));
    if (lock < 0) refuse(root, libc.errno());
    while (libc.flock(lock, libc.LOCK_EX) != 0 and libc.errno() == libc.EINTR) {}
    defer _ = libc.close(lock);
    const path = libc.join(&room[1], "{s}/{s}", .{ root, id });
    if (libc.access(path, libc.X_OK) == 0) return;
    const staging = libc.join(&room[2], "{s}/new", .{root});
    removeTree(staging);
    if (libc.mkdir(staging, 0o755) != 0) refuse(root, libc.errno());
    if (libc.isatty(2) != 0) libc.say("first start of this build, unpacking into {s}", .{path});
    archive.unpack(file, offset, size, staging) catch |problem| {
        const code = libc.errno();
        removeTree(staging);
        switch (problem) {
            error.Damaged => libc.fail("this file is damaged", .{}, "Download it again"),
            error.Unwritable => refuse(root, code),
        }
    };
    // Durable before it has its name: a folder with a name is whole, also after a power cut.
    const fd = libc.open(staging, libc.O_RDONLY | libc.O_DIRECTORY | libc.O_CLOEXEC);
    if (fd < 0 or libc.syncfs(fd) != 0 or libc.rename(staging, path) != 0) {
        const code = libc.errno();
        removeTree(staging);
        refuse(root, code);
    }
    _ = libc.close(fd);
    removeOlder(root, id);
}

fn refuse(root: [:0]const u8, code: c_int) noreturn {
    libc.fail("cannot unpack into {s}: {s}", .{ root, libc.reason(code) }, choose);
}

/// Ends the process where a build is somebody else's: he may have put it there before the folder was closed.
pub fn check(path: [:0]const u8) void {
    own.check(path, .ours) catch |problem| refuseRoot(path, problem);
}

/// Keeps the build that was used last beside this one, and all that somebody runs.
fn removeOlder(root: [:0]const u8, id: []const u8) void {
    var room: [2]libc.Path = undefined;
    var newest: [32]u8 = undefined;
    var newest_at: i64 = -1;
    for ([_]bool{ false, true }) |is_second| {
        const directory = opendir(root) orelse return;
        defer _ = closedir(directory);
        while (readdir(directory)) |entry| {
            const name = std.mem.sliceTo(@as([*:0]const u8, @ptrCast(&entry.name)), 0);
            if (name.len != 32 or std.mem.eql(u8, name, id)) continue;
            const path = libc.join(&room[0], "{s}/{s}", .{ root, name });
            const flags = libc.O_RDONLY | libc.O_DIRECTORY | libc.O_CLOEXEC;
            const fd = libc.open(path, flags);
            if (fd < 0) continue;
            defer _ = libc.close(fd);
            if (libc.flock(fd, libc.LOCK_EX | libc.LOCK_NB) != 0) continue;
            if (!is_second) {
                const used_at = modifiedAt(path);
                if (used_at <= newest_at) continue;
                newest_at = used_at;
                @memcpy(&newest, name);
            } else if (!std.mem.eql(u8, name, &newest)) {
                // Under another name first: nobody may start a program that is half gone.
                const old = libc.join(&room[1], "{s}/new", .{root});
                if (libc.rename(path, old) == 0) removeTree(old);
            }
        }
    }
}

/// In nanoseconds: two builds may be started within a second.
fn modifiedAt(path: [:0]const u8) i64 {
    var facts: std.os.linux.Statx = undefined;
    const linux = std.os.linux;
    const status = linux.statx(linux.AT.FDCWD, path, 0, .{ .MTIME = true }, &facts);
    return if (status == 0) facts.mtime.sec * std.time.ns_per_s + facts.mtime.nsec else 0;
}

fn removeTree(path: [:0]const u8) void {
    const depth_first = 8;
    const no_links = 1;
    _ = libc.nftw(path, removeOne, 16, depth_first | no_links);
}

fn removeOne(path: [*:0]const u8, _: *const anyopaque, _: c_int, _: *anyopaque) callconv(.c) c_int {
    return libc.remove(path);
}

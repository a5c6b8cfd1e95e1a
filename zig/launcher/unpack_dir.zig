//! The launcher's cache directory, with one content-addressed subdirectory per build.
//!
//! A running program holds a shared lock on its build's directory through an inherited descriptor.
//! Cleanup removes only directories that it can lock exclusively.

const std = @import("std");
const c = @import("c");
const libc = @import("libc.zig");
const archive = @import("archive.zig");
const dir_ownership = @import("dir_ownership.zig");

pub const directory_hint =
    "Name a folder that can be written and executed: NEUROCACHE_CACHE_DIR=/path neurocache ...";

/// Free space that unpacking requires, as a multiple of the archive's size. The files are 2.3 to 4
/// times as large as their archive.
const expansion_max = 5;

/// Return the cache directory: the configured one, or else the first private one under
/// $XDG_CACHE_HOME or $HOME, the user's own home, and /var/tmp. Root may be running with another
/// user's $HOME.
pub fn chooseRoot(buffer: *libc.Path) [:0]const u8 {
    var wanted: libc.Path = undefined;
    // This may be a colon-separated list; see systemd.exec(5).
    const of_systemd = if (libc.getEnv("CACHE_DIRECTORY")) |paths|
        std.mem.sliceTo(paths, ':')
    else
        null;
    if (libc.getEnv("NEUROCACHE_CACHE_DIR") orelse of_systemd) |path| {
        const named = libc.join(&wanted, "{s}", .{path});
        if (dir_ownership.ensurePrivate(named, buffer)) |root| {
            return root;
        } else |problem| {
            if (problem != error.Shared) failRoot(named, problem);
            return createInShared(named, buffer);
        }
    }
    if (libc.getEnv("XDG_CACHE_HOME")) |path| {
        const root_path = libc.join(&wanted, "{s}/neurocache", .{path});
        if (dir_ownership.ensurePrivate(root_path, buffer)) |root| {
            return root;
        } else |_| {}
    } else if (createInHome(libc.getEnv("HOME"), buffer)) |root| {
        return root;
    }
    if (createInHome(dir_ownership.findHome(), buffer)) |root| return root;
    return createInShared("/var/tmp", buffer);
}

/// Create a per-user directory inside a shared one, such as /tmp or a container's tmpfs.
fn createInShared(shared: []const u8, buffer: *libc.Path) [:0]const u8 {
    var wanted: libc.Path = undefined;
    const path = libc.join(&wanted, "{s}/neurocache-{d}", .{ shared, c.geteuid() });
    return dir_ownership.ensurePrivate(path, buffer) catch |problem| failRoot(path, problem);
}

fn createInHome(home: ?[]const u8, buffer: *libc.Path) ?[:0]const u8 {
    var wanted: libc.Path = undefined;
    const path = libc.join(&wanted, "{s}", .{home orelse return null});
    if (c.access(path, c.X_OK) != 0) return null; // Never create a home directory.
    return dir_ownership.ensurePrivate(
        libc.join(&wanted, "{s}/.cache/neurocache", .{home.?}),
        buffer,
    ) catch null;
}

fn failRoot(root: [:0]const u8, problem: dir_ownership.Error) noreturn {
    switch (problem) {
        error.Unusable => failUnpack(root, libc.errno()),
        error.Shared => libc.fail(
            "{s} is not this user's alone: others may write there or above it",
            .{root},
            directory_hint,
        ),
    }
}

/// Open a build's directory with a shared lock, or return null if it does not exist.
pub fn hold(path: [:0]const u8) ?c_int {
    const fd = c.open(path, c.O_RDONLY | c.O_DIRECTORY);
    if (fd < 0) {
        const code = libc.errno();
        if (code == c.ENOENT) return null;
        libc.fail("cannot open {s}: {s}", .{ path, libc.reason(code) }, directory_hint);
    }
    _ = c.flock(fd, c.LOCK_SH);
    const inode = findInode(c.AT_FDCWD, path);
    if (inode != 0 and inode == findInode(fd, ".")) return fd;
    _ = c.close(fd); // A cleanup had the lock first.
    return null;
}

fn findInode(directory: c_int, path: [:0]const u8) u64 {
    var info: std.os.linux.Statx = undefined;
    const status = std.os.linux.statx(directory, path, 0, .{ .INO = true }, &info);
    return if (status == 0) info.ino else 0;
}

/// Take the exclusive lock for changes of `root`, or return null and set `errno`.
fn lockRoot(root: [:0]const u8) ?c_int {
    var buffer: libc.Path = undefined;
    const flags = c.O_RDWR | c.O_CREAT | c.O_CLOEXEC;
    const lock = c.open(libc.join(&buffer, "{s}/lock", .{root}), flags, @as(c_uint, 0o600));
    if (lock < 0) return null;
    while (c.flock(lock, c.LOCK_EX) != 0 and libc.errno() == c.EINTR) {}
    return lock;
}

/// Unpack a build and `hold` it. Concurrent launchers wait and reuse the result.
pub fn make(root: [:0]const u8, id: []const u8, file: c_int, offset: u64, size: u64) c_int {
    var buffer: [2]libc.Path = undefined;
    const lock = lockRoot(root) orelse failUnpack(root, libc.errno());
    defer _ = c.close(lock);
    const path = libc.join(&buffer[0], "{s}/{s}", .{ root, id });
    if (hold(path)) |held| return held;
    const staging = libc.join(&buffer[1], "{s}/new", .{root});
    removeTree(staging);
    checkFreeSpace(root, size * expansion_max);
    // The user of `node.user` must be able to read the files. The parent directory is private.
    const umask = c.umask(0o022);
    defer _ = c.umask(umask);
    if (c.mkdir(staging, 0o755) != 0) failUnpack(root, libc.errno());
    if (c.isatty(2) != 0) libc.print("first start of this build, unpacking into {s}", .{path});
    archive.unpack(file, offset, size, staging) catch |problem| {
        const code = libc.errno();
        removeTree(staging);
        switch (problem) {
            error.Damaged => libc.fail("this file is damaged", .{}, "Download it again"),
            error.Unwritable => failUnpack(root, code),
        }
    };
    // Sync before the rename, so that a named directory is complete even after a power failure.
    const fd = c.open(staging, c.O_RDONLY | c.O_DIRECTORY | c.O_CLOEXEC);
    if (fd < 0 or c.syncfs(fd) != 0 or c.rename(staging, path) != 0) {
        const code = libc.errno();
        removeTree(staging);
        failUnpack(root, code);
    }
    _ = c.close(fd);
    return hold(path) orelse failUnpack(root, libc.errno());
}

/// Exit instead of filling a file system, on which a running node may have its Raft log.
fn checkFreeSpace(root: [:0]const u8, needed_bytes: u64) void {
    var info: c.struct_statvfs = undefined;
    // Some file systems, such as ramfs, report no size.
    if (c.statvfs(root, &info) != 0 or info.f_blocks == 0) return;
    if (info.f_bavail *| info.f_frsize >= needed_bytes) return;
    libc.fail(
        "cannot unpack into {s}: {s} ({d} MB are needed)",
        .{ root, libc.reason(c.ENOSPC), needed_bytes / 1_000_000 + 1 },
        directory_hint,
    );
}

fn failUnpack(root: [:0]const u8, code: c_int) noreturn {
    libc.fail("cannot unpack into {s}: {s}", .{ root, libc.reason(code) }, directory_hint);
}

/// Exit if a build's directory is not private. Another user may have planted it before the cache
/// directory was secured.
pub fn check(path: [:0]const u8) void {
    dir_ownership.check(path, .ours) catch |problem| failRoot(path, problem);
}

/// Remove the builds other than `id` that no process holds. Their binaries can unpack them again.
pub fn removeUnused(root: [:0]const u8, id: []const u8) void {
    var buffer: [2]libc.Path = undefined;
    const lock = lockRoot(root) orelse return;
    defer _ = c.close(lock);
    const staging = libc.join(&buffer[0], "{s}/new", .{root});
    removeTree(staging);
    const directory = c.opendir(root) orelse return;
    defer _ = c.closedir(directory);
    while (c.readdir(directory)) |entry| {
        const name = std.mem.sliceTo(@as([*:0]const u8, @ptrCast(&entry.*.d_name)), 0);
        const is_build = name.len == 32 and std.mem.trim(u8, name, "0123456789abcdef").len == 0;
        if (!is_build or std.mem.eql(u8, name, id)) continue;
        const path = libc.join(&buffer[1], "{s}/{s}", .{ root, name });
        const fd = c.open(path, c.O_RDONLY | c.O_DIRECTORY | c.O_CLOEXEC);
        if (fd < 0) continue;
        defer _ = c.close(fd);
        if (c.flock(fd, c.LOCK_EX | c.LOCK_NB) != 0) continue;
        // Rename first, so that a partly deleted program cannot be started.
        if (c.rename(path, staging) == 0) removeTree(staging);
    }
}

fn removeTree(path: [:0]const u8) void {
    _ = c.nftw(path, removeOne, 16, c.FTW_DEPTH | c.FTW_PHYS);
}

fn removeOne(
    path: [*c]const u8,
    _: ?*const c.struct_stat,
    _: c_int,
    _: ?*c.struct_FTW,
) callconv(.c) c_int {
    return c.remove(path);
}

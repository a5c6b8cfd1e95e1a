//! The launcher's cache directory, with one content-addressed subdirectory per archive.
//!
//! The cache directory may have other contents. The launcher writes only to the subdirectories that
//! are named after its archives' hashes, and removes only those that have its marker file.
//!
//! A running program holds a shared lock on its subdirectory through an inherited descriptor.
//! Cleanup removes only directories that it can lock exclusively.

const std = @import("std");
const c = @import("c");
const libc = @import("libc.zig");
const archive = @import("archive.zig");
const dir_ownership = @import("dir_ownership.zig");
const manifest = @import("manifest.zig");

pub const directory_hint =
    "Name a folder that can be written and executed: NEUROCACHE_CACHE_DIR=/path neurocache ...";

/// Free space that unpacking requires, as a multiple of the archive's size. The files are 2.3 to 4
/// times as large as their archive.
const expansion_max = 5;

/// The file that marks a subdirectory as the launcher's. It contains the subdirectory's name, so
/// that it does not mark a copy.
const marker_name = ".neurocache-unpacked";
const lock_name = ".neurocache-lock";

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

/// Return a descriptor with a shared lock on the directory of `part`, or null if files are missing.
pub fn holdComplete(root: [:0]const u8, part: archive.Part) ?c_int {
    var buffer: libc.Path = undefined;
    const fd = hold(locate(&buffer, root, &part.id)) orelse return null;
    if (isMarked(fd, &part.id) and manifest.check(fd) == .complete) return fd;
    _ = c.close(fd);
    return null;
}

/// Return the path of the subdirectory `name`.
pub fn locate(buffer: *libc.Path, root: [:0]const u8, name: []const u8) [:0]const u8 {
    return libc.join(buffer, "{s}/{s}", .{ root, name });
}

/// Open a directory with a shared lock, or return null if it does not exist. Exit if it is not
/// private: another user may have planted it before the cache directory was secured.
fn hold(path: [:0]const u8) ?c_int {
    const found = libc.stat(c.AT_FDCWD, path) orelse return requireMissing(path);
    dir_ownership.check(found, .ours) catch |problem| failRoot(path, problem);
    const fd = c.open(path, c.O_RDONLY | c.O_DIRECTORY | c.O_NOFOLLOW);
    if (fd < 0) return requireMissing(path);
    _ = c.flock(fd, c.LOCK_SH);
    if (libc.stat(c.AT_FDCWD, path)) |named| {
        if (libc.stat(fd, "")) |held| if (held.ino == named.ino) return fd;
    }
    _ = c.close(fd); // A cleanup had the lock first.
    return null;
}

fn requireMissing(path: [:0]const u8) ?c_int {
    const code = libc.errno();
    if (code == c.ENOENT) return null;
    libc.fail("cannot open {s}: {s}", .{ path, libc.reason(code) }, directory_hint);
}

/// Take the exclusive lock for changes of `root`, or return null and set `errno`.
fn lockRoot(root: [:0]const u8) ?c_int {
    var buffer: libc.Path = undefined;
    const flags = c.O_RDWR | c.O_CREAT | c.O_NOFOLLOW | c.O_CLOEXEC;
    const lock = c.open(locate(&buffer, root, lock_name), flags, @as(c_uint, 0o600));
    if (lock < 0) return null;
    while (c.flock(lock, c.LOCK_EX) != 0 and libc.errno() == c.EINTR) {}
    return lock;
}

/// Unpack the missing files of `part`, and hold its directory like `holdComplete`. Concurrent
/// launchers wait and reuse the result. Programs that run from the directory are not disturbed.
pub fn unpack(root: [:0]const u8, part: archive.Part) c_int {
    const lock = lockRoot(root) orelse failUnpack(root, libc.errno());
    defer _ = c.close(lock);
    // The user of `node.user` must be able to read the files. The parent directory is private.
    const umask = c.umask(0o022);
    defer _ = c.umask(umask);
    var buffer: libc.Path = undefined;
    const path = locate(&buffer, root, &part.id);
    const existing = hold(path);
    const state = if (existing) |fd| manifest.check(fd) else .unknown;
    if (existing) |fd| if (!isMarked(fd, &part.id)) {
        if (state == .unknown) requireNoForeignEntries(fd, path, part);
        mark(fd, part) catch failUnpack(root, libc.errno());
    };
    checkFreeSpace(root, switch (state) {
        .complete => return existing.?,
        .missing_bytes => |bytes| bytes,
        .unknown => part.size * expansion_max,
    });
    if (existing == null and c.mkdir(path, 0o755) != 0) failUnpack(root, libc.errno());
    const fd = existing orelse hold(path) orelse failUnpack(root, libc.errno());
    if (c.isatty(2) != 0) {
        const cause = if (existing == null) "first start of this build" else "files are missing";
        libc.print("{s}, unpacking into {s}", .{ cause, path });
    }
    fill(fd, part, state != .unknown) catch |problem| {
        const code = libc.errno();
        removeIfUnused(fd, path);
        switch (problem) {
            error.Damaged => failDamaged(),
            error.Unwritable => failUnpack(root, code),
        }
    };
    return fd;
}

fn fill(directory: c_int, part: archive.Part, keeps_files: bool) archive.Error!void {
    if (!isMarked(directory, &part.id)) try mark(directory, part);
    try archive.unpack(part, directory, keeps_files);
}

fn mark(directory: c_int, part: archive.Part) error{Unwritable}!void {
    const marker = libc.createFile(directory, marker_name, 0o644) orelse return error.Unwritable;
    if (!libc.writeAll(marker, &part.id) or c.close(marker) != 0) return error.Unwritable;
}

fn isMarked(directory: c_int, name: []const u8) bool {
    var buffer: [64]u8 = undefined;
    const marker = libc.readFile(directory, marker_name, &buffer) orelse return false;
    return std.mem.eql(u8, marker, name);
}

/// Exit unless a directory without a marker and a manifest could be what a cleaner left of `part`.
fn requireNoForeignEntries(directory: c_int, path: [:0]const u8, part: archive.Part) void {
    const listing = c.opendir(path) orelse failUnpack(path, libc.errno());
    defer _ = c.closedir(listing);
    var count: usize = 0;
    while (nextName(listing)) |name| {
        if (!std.mem.startsWith(u8, name, ".neurocache-")) count += 1;
    }
    if (count == 0 or count == archive.countPresent(part, directory) catch failDamaged()) return;
    libc.fail(
        "cannot unpack into {s}: it has files that are not part of this program",
        .{path},
        "Move that folder away, or name another parent: NEUROCACHE_CACHE_DIR=/path neurocache ...",
    );
}

fn failDamaged() noreturn {
    libc.fail("this file is damaged", .{}, "Download it again");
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

/// Remove the unpacked archives that are not in `kept` and that no process holds. Their binaries
/// can unpack them again.
pub fn removeUnused(root: [:0]const u8, kept: []const archive.Part) void {
    const lock = lockRoot(root) orelse return;
    defer _ = c.close(lock);
    const directory = c.opendir(root) orelse return;
    defer _ = c.closedir(directory);
    entries: while (nextName(directory)) |name| {
        if (name.len != @sizeOf(@FieldType(archive.Part, "id"))) continue;
        for (kept) |part| if (std.mem.eql(u8, name, &part.id)) continue :entries;
        var buffer: libc.Path = undefined;
        const path = locate(&buffer, root, name);
        const fd = c.open(path, c.O_RDONLY | c.O_DIRECTORY | c.O_NOFOLLOW | c.O_CLOEXEC);
        if (fd < 0) continue;
        defer _ = c.close(fd);
        if (isOwn(fd, name)) removeIfUnused(fd, path);
    }
}

/// Whether a launcher of this user has created the directory `name`.
fn isOwn(directory: c_int, name: []const u8) bool {
    const info = libc.stat(directory, "") orelse return false;
    dir_ownership.check(info, .ours) catch return false;
    return info.uid == c.geteuid() and isMarked(directory, name);
}

/// The marker goes last, so that the next cleanup continues an interrupted one.
fn removeIfUnused(directory: c_int, path: [:0]const u8) void {
    if (c.flock(directory, c.LOCK_EX | c.LOCK_NB) != 0) return;
    manifest.remove(directory);
    if (!removeContent(directory, ".")) return;
    _ = c.unlinkat(directory, marker_name, 0);
    _ = c.rmdir(path);
}

/// Empty a directory, except for the marker. Returns false at the first entry that remains.
///
/// A mount point is never entered, because removing it fails with `EBUSY` instead of `ENOTEMPTY`.
/// Device numbers would not reveal a bind mount of the same file system.
fn removeContent(parent: c_int, path: [*:0]const u8) bool {
    const fd = c.openat(parent, path, c.O_RDONLY | c.O_DIRECTORY | c.O_NOFOLLOW | c.O_CLOEXEC);
    const listing = c.fdopendir(fd) orelse return false;
    defer _ = c.closedir(listing);
    while (nextName(listing)) |name| {
        if (std.mem.eql(u8, name, marker_name) or c.unlinkat(fd, name, 0) == 0) continue;
        if (c.unlinkat(fd, name, c.AT_REMOVEDIR) == 0) continue;
        if (libc.errno() != c.ENOTEMPTY or !removeContent(fd, name)) return false;
        if (c.unlinkat(fd, name, c.AT_REMOVEDIR) != 0) return false;
    }
    return true;
}

/// Return the next name in a directory other than `.` and `..`.
fn nextName(listing: *c.DIR) ?[:0]const u8 {
    while (c.readdir(listing)) |entry| {
        const name = std.mem.span(@as([*:0]const u8, @ptrCast(&entry.*.d_name)));
        if (!std.mem.eql(u8, name, ".") and !std.mem.eql(u8, name, "..")) return name;
    }
    return null;
}

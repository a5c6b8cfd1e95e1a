//! The list of an unpacked part's files, against which every start checks the directory.
//!
//! Cleaners of ~/.cache and /var/tmp delete single files. The manifest is written last, so a
//! directory without one is incomplete too. Each record is `KIND MODE SIZE PATH` and a NUL.

const std = @import("std");
const c = @import("c");
const libc = @import("libc.zig");
const linux = std.os.linux;

const file_name = ".neurocache-manifest";
const partial_name = file_name ++ ".part";
/// The last record, which a truncated manifest lacks.
const end_record = "end\x00";

/// A file, directory or symbolic link in an archive.
pub const Entry = struct {
    /// The values are ustar's type flags.
    kind: enum(u8) { file = '0', link = '2', directory = '5' },
    mode: u16,
    size: u64,
    path: [:0]const u8,

    /// Whether `directory` has the entry, with the right type and size. A file must also have kept
    /// its owner's permissions to read and execute. Content is not compared.
    pub fn isIntact(self: Entry, directory: c_int) bool {
        const info = libc.stat(directory, self.path) orelse return false;
        const format = info.mode & linux.S.IFMT;
        return switch (self.kind) {
            .file => format == linux.S.IFREG and info.size == self.size and
                self.mode & 0o500 & ~info.mode == 0,
            .link => format == linux.S.IFLNK,
            .directory => format == linux.S.IFDIR,
        };
    }
};

/// The result of comparing a directory with its manifest.
pub const State = union(enum) {
    complete,
    /// Entries with this total size are missing. The others can be kept.
    missing_bytes: u64,
    /// There is no valid manifest, so any file may be incomplete.
    unknown,
};

/// Compare `directory` with its manifest, at the cost of one system call per entry.
pub fn check(directory: c_int) State {
    const size = (libc.stat(directory, file_name) orelse return .unknown).size;
    const buffer: [*]u8 = @ptrCast(c.malloc(size) orelse return .unknown);
    defer c.free(buffer);
    const text = libc.readFile(directory, file_name, buffer[0..size]) orelse return .unknown;
    if (!std.mem.endsWith(u8, text, "\x00" ++ end_record)) return .unknown;
    var missing_bytes: ?u64 = null;
    var rest = text[0 .. text.len - end_record.len];
    while (std.mem.indexOfScalar(u8, rest, 0)) |end| : (rest = rest[end + 1 ..]) {
        const entry = parse(rest[0..end :0]) orelse return .unknown;
        if (!entry.isIntact(directory)) missing_bytes = (missing_bytes orelse 0) +| entry.size;
    }
    return .{ .missing_bytes = missing_bytes orelse return .complete };
}

fn parse(record: [:0]const u8) ?Entry {
    if (record.len < 2) return null;
    const mode_end = std.mem.indexOfScalarPos(u8, record, 2, ' ') orelse return null;
    const space = std.mem.indexOfScalarPos(u8, record, mode_end + 1, ' ') orelse return null;
    return .{
        .kind = std.enums.fromInt(@FieldType(Entry, "kind"), record[0]) orelse return null,
        .mode = std.fmt.parseInt(u16, record[2..mode_end], 8) catch return null,
        .size = std.fmt.parseInt(u64, record[mode_end + 1 .. space], 10) catch return null,
        .path = record[space + 1 ..],
    };
}

/// Mark `directory` as incomplete, also after a power failure.
pub fn remove(directory: c_int) void {
    if (c.unlinkat(directory, file_name, 0) == 0) _ = c.fsync(directory);
}

/// Writes a new manifest. On failure, its functions return null or false and set `errno`.
pub const Writer = struct {
    directory: c_int,
    fd: c_int,

    /// Remove the manifest of `directory`, and begin a new one.
    pub fn begin(directory: c_int) ?Writer {
        remove(directory);
        const fd = libc.createFile(directory, partial_name, 0o644) orelse return null;
        return .{ .directory = directory, .fd = fd };
    }

    pub fn add(self: Writer, entry: Entry) bool {
        var buffer: libc.Path = undefined;
        const fields = .{ @backingInt(entry.kind), entry.mode, entry.size, entry.path };
        const record = libc.join(&buffer, "{c} {o} {d} {s}", fields);
        return libc.writeAll(self.fd, buffer[0 .. record.len + 1]);
    }

    /// Sync all files to disk, and then put the manifest in place.
    pub fn commit(self: Writer) bool {
        return libc.writeAll(self.fd, end_record) and c.close(self.fd) == 0 and
            c.syncfs(self.directory) == 0 and
            c.renameat(self.directory, partial_name, self.directory, file_name) == 0;
    }
};

//! Streaming extraction of the launcher's payload, a zstd-compressed ustar archive.

const std = @import("std");
const c = @import("c");
const libc = @import("libc.zig");
const manifest = @import("manifest.zig");

pub const Error = error{
    /// The archive is corrupt or truncated.
    Damaged,
    /// A file could not be written; see `errno`.
    Unwritable,
};

const block_bytes = 512;
/// An entry has this name until it is complete, because a running program may use the directory.
const partial_name = ".neurocache-entry.part";

/// One archive of the single binary, at `[offset, offset + size)` of the file `fd`.
pub const Part = struct { fd: c_int, offset: u64, size: u64, id: [32]u8 };

/// Extract an archive into `directory`, and write its manifest.
///
/// With `keeps_files`, entries that exist with the right size stay as they are.
pub fn unpack(part: Part, directory: c_int, keeps_files: bool) Error!void {
    const writer = manifest.Writer.begin(directory) orelse return Error.Unwritable;
    var reader = Reader{ .directory = directory, .keeps_files = keeps_files, .manifest = writer };
    try read(part, &reader);
    if (!writer.commit()) return Error.Unwritable;
}

/// Return how many of an archive's top-level names exist in `directory`. Nothing is written.
pub fn countPresent(part: Part, directory: c_int) Error!usize {
    var reader: Reader = .{ .directory = directory, .keeps_files = true, .manifest = null };
    try read(part, &reader);
    return reader.present_count;
}

fn read(part: Part, reader: *Reader) Error!void {
    const context = c.ZSTD_createDCtx() orelse return Error.Damaged;
    defer _ = c.ZSTD_freeDCtx(context);
    const buffer = struct {
        var packed_bytes: [256 << 10]u8 = undefined;
        /// Larger writes create larger folios, of which the kernel may map more than is used.
        var plain: [64 << 10]u8 = undefined;
    };
    var taken: u64 = 0;
    var hint: usize = 1; // 0 once a frame and its checksum are complete.
    while (taken < part.size) {
        const wanted = @min(buffer.packed_bytes.len, part.size - taken);
        const count = c.pread(part.fd, &buffer.packed_bytes, wanted, @intCast(part.offset + taken));
        if (count <= 0) return Error.Damaged;
        taken += @intCast(count);
        var in: c.ZSTD_inBuffer = .{
            .src = &buffer.packed_bytes,
            .size = @intCast(count),
            .pos = 0,
        };
        while (true) {
            var out: c.ZSTD_outBuffer = .{
                .dst = &buffer.plain,
                .size = buffer.plain.len,
                .pos = 0,
            };
            hint = c.ZSTD_decompressStream(context, &out, &in);
            if (c.ZSTD_isError(hint) != 0) return Error.Damaged;
            try reader.feed(buffer.plain[0..out.pos]);
            // After the end of the frame, a further call would expect another frame.
            if (in.pos == in.size and (hint == 0 or out.pos < out.size)) break;
        }
    }
    if (hint != 0 or !reader.has_ended) return Error.Damaged;
}

const Reader = struct {
    directory: c_int,
    keeps_files: bool,
    /// Null if the reader only counts.
    manifest: ?manifest.Writer,
    present_count: usize = 0,
    header: [block_bytes]u8 = undefined,
    header_bytes: usize = 0,
    path: libc.Path = undefined,
    file: c_int = -1,
    file_bytes: u64 = 0,
    /// Padding, and the content of a file that is kept.
    skipped_bytes: u64 = 0,
    has_ended: bool = false,

    fn feed(self: *Reader, bytes: []const u8) Error!void {
        var rest = bytes;
        while (rest.len > 0 and !self.has_ended) {
            if (self.file_bytes > 0) {
                const count: usize = @intCast(@min(rest.len, self.file_bytes));
                if (!libc.writeAll(self.file, rest[0..count])) return Error.Unwritable;
                self.file_bytes -= count;
                rest = rest[count..];
                if (self.file_bytes == 0) try self.endFile();
            } else if (self.skipped_bytes > 0) {
                const count: usize = @intCast(@min(rest.len, self.skipped_bytes));
                self.skipped_bytes -= count;
                rest = rest[count..];
            } else {
                const count = @min(rest.len, block_bytes - self.header_bytes);
                @memcpy(self.header[self.header_bytes..][0..count], rest[0..count]);
                self.header_bytes += count;
                rest = rest[count..];
                if (self.header_bytes == block_bytes) {
                    self.header_bytes = 0;
                    try self.begin();
                }
            }
        }
    }

    fn begin(self: *Reader) Error!void {
        if (std.mem.allEqual(u8, &self.header, 0)) {
            self.has_ended = true;
            return;
        }
        const name = text(self.header[0..100]);
        const prefix = text(self.header[345..500]);
        if (!isInside(name) or !isInside(prefix)) return Error.Damaged;
        const between = if (prefix.len > 0) "/" else "";
        const relative = std.mem.trimEnd(u8, name, "/");
        const entry: manifest.Entry = .{
            .kind = std.enums.fromInt(@FieldType(manifest.Entry, "kind"), self.header[156]) orelse
                return Error.Damaged,
            .mode = @intCast(try octal(self.header[100..108]) & 0o755),
            .size = try octal(self.header[124..136]),
            .path = libc.join(&self.path, "{s}{s}{s}", .{ prefix, between, relative }),
        };
        self.skipped_bytes = (block_bytes - entry.size % block_bytes) % block_bytes;
        const writer = self.manifest orelse {
            const is_top = std.mem.indexOfScalar(u8, entry.path, '/') == null;
            if (is_top and libc.stat(self.directory, entry.path) != null) self.present_count += 1;
            self.skipped_bytes += entry.size;
            return;
        };
        if (!writer.add(entry)) return Error.Unwritable;
        if ((self.keeps_files or entry.kind == .directory) and entry.isIntact(self.directory)) {
            self.skipped_bytes += entry.size;
        } else {
            try self.create(entry);
        }
    }

    fn create(self: *Reader, entry: manifest.Entry) Error!void {
        switch (entry.kind) {
            .directory => {
                _ = c.unlinkat(self.directory, entry.path, 0);
                if (c.mkdirat(self.directory, entry.path, 0o755) != 0) return Error.Unwritable;
            },
            .link => {
                var buffer: libc.Path = undefined;
                const target = libc.join(&buffer, "{s}", .{text(self.header[157..257])});
                _ = c.unlinkat(self.directory, partial_name, 0);
                if (c.symlinkat(target, self.directory, partial_name) != 0) return Error.Unwritable;
                try self.rename();
            },
            .file => {
                self.file = libc.createFile(self.directory, partial_name, entry.mode) orelse
                    return Error.Unwritable;
                self.file_bytes = entry.size;
                if (entry.size == 0) try self.endFile();
            },
        }
    }

    fn endFile(self: *Reader) Error!void {
        const status = c.close(self.file); // Some file systems report a full disk here.
        self.file = -1;
        if (status != 0) return Error.Unwritable;
        try self.rename();
    }

    fn rename(self: *Reader) Error!void {
        const status = c.renameat(self.directory, partial_name, self.directory, &self.path);
        if (status != 0) return Error.Unwritable;
    }
};

fn text(field: []const u8) []const u8 {
    return std.mem.sliceTo(field, 0);
}

fn octal(field: []const u8) Error!u64 {
    return std.fmt.parseInt(u64, std.mem.trim(u8, text(field), " "), 8) catch Error.Damaged;
}

fn isInside(path: []const u8) bool {
    var parts = std.mem.splitScalar(u8, path, '/');
    while (parts.next()) |part| {
        if (std.mem.eql(u8, part, "..")) return false;
    }
    return path.len == 0 or path[0] != '/';
}

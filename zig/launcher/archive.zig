//! Streaming extraction of the launcher's payload, a zstd-compressed ustar archive.

const std = @import("std");
const c = @import("c");
const libc = @import("libc.zig");

pub const Error = error{
    /// The archive is corrupt or truncated.
    Damaged,
    /// A file could not be written; see `errno`.
    Unwritable,
};

const block_bytes = 512;

/// Extract the archive at `[offset, offset + size)` of `fd` into `directory`.
pub fn unpack(fd: c_int, offset: u64, size: u64, directory: [:0]const u8) Error!void {
    const context = c.ZSTD_createDCtx() orelse return Error.Damaged;
    const buffer = struct {
        var packed_bytes: [256 << 10]u8 = undefined;
        /// Larger writes create larger folios, of which the kernel may map more than is used.
        var plain: [64 << 10]u8 = undefined;
    };
    var reader: Reader = .{ .directory = directory };
    var taken: u64 = 0;
    var hint: usize = 1; // 0 once a frame and its checksum are complete.
    while (taken < size) {
        const wanted = @min(buffer.packed_bytes.len, size - taken);
        const count = c.pread(fd, &buffer.packed_bytes, wanted, @intCast(offset + taken));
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
            if (in.pos == in.size and out.pos < out.size) break;
        }
    }
    if (hint != 0 or !reader.has_ended) return Error.Damaged;
}

const Reader = struct {
    directory: [:0]const u8,
    header: [block_bytes]u8 = undefined,
    header_bytes: usize = 0,
    file: c_int = -1,
    file_bytes: u64 = 0,
    padding_bytes: u64 = 0,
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
            } else if (self.padding_bytes > 0) {
                const count: usize = @intCast(@min(rest.len, self.padding_bytes));
                self.padding_bytes -= count;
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
        var buffer: libc.Path = undefined;
        const between = if (prefix.len > 0) "/" else "";
        const path = libc.join(&buffer, "{s}/{s}{s}{s}", .{
            self.directory,
            prefix,
            between,
            name,
        });
        const mode = try octal(self.header[100..108]);
        const size = try octal(self.header[124..136]);
        const is_done = switch (self.header[156]) {
            '5' => c.mkdir(path, 0o755) == 0 or libc.errno() == c.EEXIST,
            '2' => blk: {
                var target: [101:0]u8 = @splat(0);
                const value = text(self.header[157..257]);
                @memcpy(target[0..value.len], value);
                break :blk c.symlink(&target, path) == 0;
            },
            '0' => blk: {
                const flags = c.O_WRONLY | c.O_CREAT | c.O_EXCL | c.O_CLOEXEC;
                self.file = c.open(path, flags, @as(c_uint, @intCast(mode & 0o755)));
                self.file_bytes = size;
                self.padding_bytes = (block_bytes - size % block_bytes) % block_bytes;
                if (self.file >= 0 and size == 0) try self.endFile();
                break :blk self.file >= 0 or size == 0;
            },
            else => return Error.Damaged,
        };
        if (!is_done) return Error.Unwritable;
    }

    fn endFile(self: *Reader) Error!void {
        const status = c.close(self.file); // Some file systems report a full disk here.
        self.file = -1;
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

//! Looks up the country, continent and autonomous system of an address in MaxMind DB files.
//!
//! A file is a binary search tree over the bits of an address, followed by typed records. Every
//! read is bounds-checked and the work of a lookup is limited, so undetected damage only makes
//! locations unknown or wrong. neuro/edge/geo_databases.py publishes the files for
//! site rules, and GeoDNS reads its own copy through engine/geo_database_abi.zig.
//!
//! Source: https://maxmind.github.io/MaxMind-DB/

const std = @import("std");
const sys = @import("../sys.zig");
const Address = @import("remote_address.zig").Address;

const Error = error{Invalid};

const metadata_marker = "\xab\xcd\xefMaxMind.com";
const metadata_bytes_max = 128 << 10;
const separator_bytes = 16;
/// Values that one lookup may read. A record of a city database has about 200.
const values_max = 4096;

/// What a database is used for.
pub const Kind = enum { country, asn };

/// The databases of an engine thread, by `Kind`.
pub const Databases = [2]*const Database;
pub const no_databases: Databases = .{ &.{}, &.{} };

/// The location of one client. Each part is looked up when a rule first needs it.
pub const Location = struct {
    databases: *const Databases = &no_databases,
    known: [2]?u32 = .{ null, null },

    /// Return the AS number, or the country's two letters as a big-endian number. 0 is unknown.
    pub fn find(self: *Location, kind: Kind, address: *const Address) u32 {
        const slot = &self.known[@backingInt(kind)];
        if (slot.* == null) slot.* = self.databases[@backingInt(kind)].find(kind, address);
        return slot.*.?;
    }
};

/// Mirrors `nc_geo_network`. An unknown code is zero.
pub const Network = extern struct {
    country: [2]u8 = .{ 0, 0 },
    continent: [2]u8 = .{ 0, 0 },
    prefix_bits: u8 = 0,
};

pub const Database = struct {
    file: []const u8 = "",
    node_count: u32 = 0,
    record_bits: usize = 24,
    has_ipv6: bool = false,
    /// The node of `::/96`, below which the IPv4 addresses are.
    ipv4_root: u32 = 0,
    data: []const u8 = "",
    // For shared/rcu.zig.
    generation: u64 = 0,
    next: ?*Database = null,

    /// Copy a file, or create an empty database. A file with other data than `kind` is invalid.
    pub fn create(kind: Kind, file: ?[]const u8) error{ Invalid, OutOfMemory }!*Database {
        const self = try sys.allocator.create(Database);
        self.* = .{};
        errdefer self.destroy();
        self.file = try sys.allocator.dupe(u8, file orelse return self);
        try self.readMetadata();
        try self.checkTree();
        return if (self.hasOnlyOtherData(kind)) error.Invalid else self;
    }

    pub fn destroy(self: *Database) void {
        sys.allocator.free(self.file);
        sys.allocator.destroy(self);
    }

    /// See `Location.find`.
    pub fn find(self: *const Database, kind: Kind, address: *const Address) u32 {
        const record = self.recordAt(self.findLeaf(address)) orelse return 0;
        return record.readField(kind) catch 0;
    }

    /// Return the network that contains `address`, all of whose addresses have the same record.
    pub fn findNetwork(self: *const Database, address: *const Address) Network {
        const leaf = self.findLeaf(address);
        const record = self.recordAt(leaf) orelse return .{ .prefix_bits = leaf.depth };
        return .{
            .country = record.codeAt("country", "iso_code") catch .{ 0, 0 },
            .continent = record.codeAt("continent", "code") catch .{ 0, 0 },
            .prefix_bits = leaf.depth,
        };
    }

    fn readMetadata(self: *Database) Error!void {
        const tail = self.file[self.file.len -| metadata_bytes_max..];
        const at = std.mem.lastIndexOf(u8, tail, metadata_marker) orelse return error.Invalid;
        const metadata = Decoder{ .bytes = tail[at + metadata_marker.len ..] };
        if (try metadata.numberAt("binary_format_major_version") != 2) return error.Invalid;
        self.node_count = try metadata.numberAt("node_count");
        self.record_bits = try metadata.numberAt("record_size");
        self.has_ipv6 = try metadata.numberAt("ip_version") == 6;
        switch (self.record_bits) {
            24, 28, 32 => {},
            else => return error.Invalid,
        }
        const start = self.node_count * self.record_bits / 4 + separator_bytes;
        const end = self.file.len - tail.len + at;
        if (start > end) return error.Invalid;
        self.data = self.file[start..end];
        if (self.has_ipv6) self.ipv4_root = self.descend(0, &@as([12]u8, @splat(0))).node;
    }

    /// Reject a tree that points to its root or out of the file, as after an incomplete download.
    /// The format has no checksum.
    fn checkTree(self: *const Database) Error!void {
        const end = self.data.len + separator_bytes + self.node_count;
        for (0..self.node_count) |node| for (0..2) |bit| {
            const child = self.readChild(node, bit);
            if (child == 0 or child >= end) return error.Invalid;
        };
    }

    /// Whether a sample of addresses has records, but none with the field for `kind`.
    fn hasOnlyOtherData(self: *const Database, kind: Kind) bool {
        var has_records = false;
        var address = Address{};
        for (0..256) |first| {
            address.bytes[0..4].* = .{ @intCast(first), 1, 2, 3 };
            if (self.find(kind, &address) != 0) return false;
            has_records = has_records or self.recordAt(self.findLeaf(&address)) != null;
        }
        return has_records;
    }

    fn findLeaf(self: *const Database, address: *const Address) Position {
        if (address.family != 6) return self.descend(self.ipv4_root, address.bytes[0..4]);
        return if (self.has_ipv6) self.descend(0, &address.bytes) else .{ .node = self.node_count };
    }

    fn recordAt(self: *const Database, leaf: Position) ?Decoder {
        const base = @as(usize, self.node_count) + separator_bytes;
        return if (leaf.node < base) null else .{ .bytes = self.data, .at = leaf.node - base };
    }

    /// Follow the bits of `path`, up to a leaf.
    fn descend(self: *const Database, root: u32, path: []const u8) Position {
        var at = Position{ .node = root };
        while (at.depth < 8 * path.len and at.node < self.node_count) : (at.depth += 1) {
            at.node = self.readChild(at.node, path[at.depth / 8] >> @intCast(7 - at.depth % 8) & 1);
        }
        return at;
    }

    inline fn readChild(self: *const Database, node: usize, bit: usize) u32 {
        const pair = self.file[node * self.record_bits / 4 ..];
        return switch (self.record_bits) {
            24 => std.mem.readInt(u24, pair[3 * bit ..][0..3], .big),
            // The middle byte has the high bits of both children.
            28 => @as(u32, if (bit == 0) pair[3] >> 4 else pair[3] & 15) << 24 |
                std.mem.readInt(u24, pair[4 * bit ..][0..3], .big),
            else => std.mem.readInt(u32, pair[4 * bit ..][0..4], .big),
        };
    }
};

/// A position in the search tree. A node of at least `node_count` is a leaf.
const Position = struct { node: u32, depth: u8 = 0 };

/// A position in the data section or in the metadata.
const Decoder = struct {
    bytes: []const u8,
    at: usize = 0,
    values_left: usize = values_max,

    const Type = enum(u16) {
        pointer = 1,
        string = 2,
        uint16 = 5,
        uint32 = 6,
        map = 7,
        int32 = 8,
        uint64 = 9,
        array = 11,
        boolean = 14,
        _,
    };
    /// `size` is a number of bytes, entries or items, or the target of a pointer.
    const Head = struct { type: Type, size: usize };

    fn readField(self: Decoder, kind: Kind) Error!u32 {
        if (kind == .asn) return self.numberAt("autonomous_system_number");
        const code = try self.codeAt("country", "iso_code");
        return std.mem.readInt(u16, &code, .big);
    }

    /// Return the two letters under `key` in the map that is under `map_key`.
    fn codeAt(self: Decoder, map_key: []const u8, key: []const u8) Error![2]u8 {
        var value = self;
        try value.enter(map_key);
        try value.enter(key);
        const code = try value.readString();
        return if (code.len == 2) code[0..2].* else error.Invalid;
    }

    /// Return the integer under `key` in the map at this position.
    fn numberAt(self: Decoder, key: []const u8) Error!u32 {
        var value = self;
        try value.enter(key);
        const head = try value.readResolvedHead();
        return switch (head.type) {
            .uint16, .uint32, .int32, .uint64 => value.readBigEndian(head.size),
            else => error.Invalid,
        };
    }

    /// Move from a map to its value for `key`.
    fn enter(self: *Decoder, key: []const u8) Error!void {
        const head = try self.readResolvedHead();
        if (head.type != .map) return error.Invalid;
        for (0..head.size) |_| {
            var name = self.*;
            try self.skip();
            if (std.mem.eql(u8, try name.readString(), key)) return;
            try self.skip();
        }
        return error.Invalid;
    }

    fn readString(self: *Decoder) Error![]const u8 {
        const head = try self.readResolvedHead();
        return if (head.type == .string) self.take(head.size) else error.Invalid;
    }

    /// Skip one value with all that it contains, without following pointers.
    fn skip(self: *Decoder) Error!void {
        var left: usize = 1;
        while (left > 0) : (left -= 1) {
            const head = try self.readHead();
            switch (head.type) {
                .pointer, .boolean => {},
                .map => left += 2 * head.size,
                .array => left += head.size,
                else => _ = try self.take(head.size),
            }
        }
    }

    fn readResolvedHead(self: *Decoder) Error!Head {
        const head = try self.readHead();
        if (head.type != .pointer) return head;
        self.at = head.size;
        return self.readHead();
    }

    fn readHead(self: *Decoder) Error!Head {
        if (self.values_left == 0) return error.Invalid;
        self.values_left -= 1;
        const control: usize = try self.readBigEndian(1);
        const number = if (control >> 5 == 0) 7 + try self.readBigEndian(1) else control >> 5;
        var head = Head{ .type = @fromBackingInt(@intCast(number)), .size = control & 31 };
        if (head.type == .pointer) {
            const length = (head.size >> 3) + 1;
            const high = if (length == 4) 0 else (control & 7) << @intCast(8 * length);
            const bases = [_]usize{ 0, 2048, 526336, 0 };
            head.size = bases[length - 1] + high + try self.readBigEndian(length);
        } else if (head.size >= 29) {
            const bases = [_]usize{ 29, 285, 65821 };
            head.size = bases[head.size - 29] + try self.readBigEndian(head.size - 28);
        }
        return head;
    }

    fn readBigEndian(self: *Decoder, count: usize) Error!u32 {
        if (count > 4) return error.Invalid;
        return std.mem.readVarInt(u32, try self.take(count), .big);
    }

    fn take(self: *Decoder, count: usize) Error![]const u8 {
        if (self.at + count > self.bytes.len) return error.Invalid;
        defer self.at += count;
        return self.bytes[self.at..][0..count];
    }
};

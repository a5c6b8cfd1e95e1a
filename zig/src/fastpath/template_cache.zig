//! Per-thread cache of request and response templates, with the misses waiting for each.
//!
//! Keys (upcalls) and values (templates) are opaque here. An upcall contains everything that its
//! template depends on, so the rules stay in Python (neuro/fastpath) and run once per signature.

const std = @import("std");
const events = @import("../proxy/request_events.zig");
const LoopContext = @import("../proxy/event_loop_context.zig").LoopContext;
const List = std.DoublyLinkedList;

const allocator = std.heap.c_allocator;

/// A site typically has a few signatures of about 500 bytes each. Above this size the cache is
/// cleared.
const bytes_max = 4 << 20;
/// Limit on pending upcalls. Further new signatures take the slow path.
const open_count_max = 8;

pub const Entry = struct {
    /// Null while the upcall is pending.
    template: ?[]const u8 = null,
    waiting: List = .{},
};

const Hashing = struct {
    /// The hash is seeded because clients control part of each key.
    seed: u64,

    pub fn hash(self: Hashing, upcall: []const u8) u64 {
        return std.hash.Wyhash.hash(self.seed, upcall);
    }

    pub fn eql(_: Hashing, one: []const u8, other: []const u8) bool {
        return std.mem.eql(u8, one, other);
    }
};

pub const TemplateCache = struct {
    hashing: Hashing,
    entries: std.HashMapUnmanaged([]const u8, *Entry, Hashing, 80) = .empty,
    template_bytes: usize = 0,
    open_count: usize = 0,

    /// Free all entries. No miss may be waiting.
    pub fn deinit(self: *TemplateCache) void {
        var entries = self.entries.iterator();
        while (entries.next()) |entry| free(entry.key_ptr.*, entry.value_ptr.*);
        self.entries.clearAndFree(allocator);
    }

    /// Return the entry for an upcall, sending the upcall if it is new. The entry is valid until
    /// the next `install`.
    pub fn find(self: *TemplateCache, loop: *LoopContext, upcall: []const u8) error{ Unsupported, OutOfMemory }!*Entry {
        if (self.entries.getContext(upcall, self.hashing)) |entry| return entry;
        if (self.open_count == open_count_max) return error.Unsupported;
        try self.entries.ensureUnusedCapacityContext(allocator, 1, self.hashing);
        const own = try allocator.dupe(u8, upcall);
        errdefer allocator.free(own);
        const entry = try allocator.create(Entry);
        errdefer allocator.destroy(entry);
        entry.* = .{};
        try events.pushFetchEvent(loop, .{ .fetch_event = .upcall, .fetch = @as(u64, loop.number) << 56, .payload = upcall });
        self.entries.putAssumeCapacityContext(own, entry, self.hashing);
        self.open_count += 1;
        return entry;
    }

    /// Store a template and return its entry, whose waiters the caller must resume. Returns null if
    /// no such upcall is pending.
    pub fn install(self: *TemplateCache, upcall: []const u8, template: []const u8) ?*Entry {
        const entry = self.entries.getContext(upcall, self.hashing) orelse return null;
        if (entry.template != null) return null;
        if (self.template_bytes > bytes_max) self.clearTemplates();
        // An empty template sends the request to the slow path.
        entry.template = allocator.dupe(u8, template) catch "";
        self.template_bytes += upcall.len + template.len + @sizeOf(Entry);
        self.open_count -= 1;
        return entry;
    }

    fn clearTemplates(self: *TemplateCache) void {
        var entries = self.entries.iterator();
        while (entries.next()) |entry| if (entry.value_ptr.*.template != null) {
            free(entry.key_ptr.*, entry.value_ptr.*);
            self.entries.removeByPtr(entry.key_ptr);
        };
        self.entries.rehash(self.hashing);
        self.template_bytes = 0;
    }

    fn free(upcall: []const u8, entry: *Entry) void {
        allocator.free(upcall);
        allocator.free(entry.template orelse "");
        allocator.destroy(entry);
    }
};

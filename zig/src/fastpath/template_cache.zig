//! What Python has decided for each way in which clients ask and origins speak, as one thread remembers it.
//!
//! Owns: questions, their answers, and who waits for one. Never: what either means. A question holds all that its answer
//! depends on, so the rules stay in Python (neuro/fastpath) and each is asked once.

const std = @import("std");
const events = @import("../proxy/events.zig");
const Turn = @import("../proxy/loop_context.zig").Turn;
const List = std.DoublyLinkedList;

const allocator = std.heap.c_allocator;

/// A site speaks in a handful of ways of some 500 bytes each. With more than this all is forgotten, and asked anew.
const bytes_max = 4 << 20;
/// Whoever invents new ways faster than Python answers goes to Python himself.
const open_count_max = 8;

pub const Entry = struct {
    /// Null: Python has been asked.
    answer: ?[]const u8 = null,
    waiting: List = .{},
};

const Hashing = struct {
    /// Clients choose a part of each question.
    seed: u64,

    pub fn hash(self: Hashing, question: []const u8) u64 {
        return std.hash.Wyhash.hash(self.seed, question);
    }

    pub fn eql(_: Hashing, one: []const u8, other: []const u8) bool {
        return std.mem.eql(u8, one, other);
    }
};

pub const Memory = struct {
    hashing: Hashing,
    entries: std.HashMapUnmanaged([]const u8, *Entry, Hashing, 80) = .empty,
    answered_bytes: usize = 0,
    open_count: usize = 0,

    /// When nobody waits any more.
    pub fn deinit(self: *Memory) void {
        var entries = self.entries.iterator();
        while (entries.next()) |entry| free(entry.key_ptr.*, entry.value_ptr.*);
        self.entries.clearAndFree(allocator);
    }

    /// Good until the next `learn`.
    pub fn find(self: *Memory, turn: *Turn, question: []const u8) error{ Unsure, OutOfMemory }!*Entry {
        if (self.entries.getContext(question, self.hashing)) |entry| return entry;
        if (self.open_count == open_count_max) return error.Unsure;
        try self.entries.ensureUnusedCapacityContext(allocator, 1, self.hashing);
        const own = try allocator.dupe(u8, question);
        errdefer allocator.free(own);
        const entry = try allocator.create(Entry);
        errdefer allocator.destroy(entry);
        entry.* = .{};
        try events.pushNews(turn, .{ .news = .question, .fetch = @as(u64, turn.number) << 56, .note = question });
        self.entries.putAssumeCapacityContext(own, entry, self.hashing);
        self.open_count += 1;
        return entry;
    }

    /// The entry, whose waiters the caller wakes; null: nobody has asked that.
    pub fn learn(self: *Memory, question: []const u8, answer: []const u8) ?*Entry {
        const entry = self.entries.getContext(question, self.hashing) orelse return null;
        if (entry.answer != null) return null;
        if (self.answered_bytes > bytes_max) self.forgetAnswers();
        // An empty one leaves the request to Python.
        entry.answer = allocator.dupe(u8, answer) catch "";
        self.answered_bytes += question.len + answer.len + @sizeOf(Entry);
        self.open_count -= 1;
        return entry;
    }

    fn forgetAnswers(self: *Memory) void {
        var entries = self.entries.iterator();
        while (entries.next()) |entry| if (entry.value_ptr.*.answer != null) {
            free(entry.key_ptr.*, entry.value_ptr.*);
            self.entries.removeByPtr(entry.key_ptr);
        };
        self.entries.rehash(self.hashing);
        self.answered_bytes = 0;
    }

    fn free(question: []const u8, entry: *Entry) void {
        allocator.free(question);
        allocator.free(entry.answer orelse "");
        allocator.destroy(entry);
    }
};

//! Object pool for sockets, streams, exchanges or origin connections.
//!
//! Records live in chunks that never move, so any thread can find one by the index in a request
//! handle or an epoll tag.

const std = @import("std");
const sys = @import("../sys.zig");

const Atomic = std.atomic.Value;

/// Return a pool type for `Record`, which needs a `next` field for the free list and a `clear`
/// method. If it has an `index` field, the pool stores the record's index there.
pub fn RecordPool(comptime Record: type) type {
    return struct {
        const Self = @This();
        const chunk_length = 256;
        const Chunk = [chunk_length]Record;

        chunks: []Atomic(?*Chunk) = &.{},
        used: u32 = 0,
        free: ?*Record = null,
        capacity: u32 = 0,

        pub fn init(self: *Self, capacity: u32) error{NoMemory}!void {
            const chunk_count = capacity / chunk_length + 1;
            const chunks = sys.allocator.alloc(Atomic(?*Chunk), chunk_count) catch {
                return error.NoMemory;
            };
            self.* = .{ .chunks = chunks, .capacity = capacity };
            for (self.chunks) |*chunk| chunk.* = .init(null);
        }

        pub fn deinit(self: *Self) void {
            for (self.chunks) |*chunk| sys.allocator.destroy(chunk.load(.monotonic) orelse break);
            sys.allocator.free(self.chunks);
            self.* = .{};
        }

        /// Return the record at `index`, or null if its chunk is not allocated. Safe on any thread.
        pub fn find(self: *const Self, index: usize) ?*Record {
            if (index / chunk_length >= self.chunks.len) return null;
            const chunk = self.chunks[index / chunk_length].load(.acquire) orelse return null;
            return &chunk[index % chunk_length];
        }

        /// Return the record at `index`, which must be less than `used`. The record may be free.
        pub fn at(self: *const Self, index: usize) *Record {
            return self.find(index).?;
        }

        pub fn take(self: *Self) ?*Record {
            if (self.free) |record| {
                self.free = record.next;
                record.next = null;
                return record;
            }
            if (self.used == self.capacity) return null;
            const slot = &self.chunks[self.used / chunk_length];
            if (slot.load(.monotonic) == null) {
                const chunk = sys.allocator.create(Chunk) catch return null;
                for (chunk) |*record| record.* = .{};
                slot.store(chunk, .release);
            }
            const record = self.at(self.used);
            if (@hasField(Record, "index")) record.index = self.used;
            self.used += 1;
            return record;
        }

        pub fn give(self: *Self, record: *Record) void {
            record.clear();
            record.next = self.free;
            self.free = record;
        }
    };
}

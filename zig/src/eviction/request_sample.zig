//! A ring of the most recent requests for a hash-based sample of the keys.
//!
//! A simulated cache that is smaller by the same factor behaves like the real one. Any thread may
//! add a request. A reader may see an entry that is being overwritten, which makes one request of
//! the sample wrong.
//!
//! Source: Waldspurger et al., "Cache Modeling and Optimization using Miniature Simulations", ATC
//! 2017.

const std = @import("std");
const Atomic = std.atomic.Value;
const anonymous_mappings = @import("../anonymous_mappings.zig");
const Request = @import("simulator.zig").Request;

/// Mirrors NC_SAMPLE_REQUESTS_MAX.
pub const capacity = 1 << 17;
const Words = [@sizeOf(Request) / 8]u64;

pub const RequestSample = struct {
    /// A key is sampled if these bits of its hash are 0. Every hit reads this.
    mask: Atomic(u64) align(64) = .init(std.math.maxInt(u64)),
    /// The number of requests added so far.
    end: Atomic(u64) align(64) = .init(0),
    ring: anonymous_mappings.Table(Words),

    pub fn init(failpoint: *anonymous_mappings.Failpoint) anonymous_mappings.Error!RequestSample {
        return .{ .ring = try .initSparse(failpoint, capacity) };
    }

    pub fn deinit(self: *RequestSample) void {
        self.ring.deinit();
    }

    /// Sample one key in 2^shift from now on.
    pub fn start(self: *RequestSample, shift: u5) void {
        self.mask.store(((@as(u64, 1) << shift) - 1) << 16, .monotonic);
    }

    pub inline fn includes(self: *const RequestSample, hash: u64) bool {
        return hash & self.mask.load(.monotonic) == 0;
    }

    pub fn add(self: *RequestSample, request: Request) void {
        const entry = &self.ring.items[self.end.fetchAdd(1, .monotonic) % capacity];
        for (entry, std.mem.bytesToValue(Words, std.mem.asBytes(&request))) |*word, value| {
            @atomicStore(u64, word, value, .monotonic);
        }
    }

    /// Copy requests from position `cursor` on, advance it, and return their number. Requests that
    /// have been overwritten are skipped.
    pub fn read(self: *const RequestSample, cursor: *u64, out: []Request) usize {
        const end = self.end.load(.monotonic);
        const first = std.math.clamp(cursor.*, end -| capacity, end);
        const count = @min(end - first, out.len);
        for (out[0..count], first..) |*request, position| {
            var words: Words = undefined;
            for (&words, &self.ring.items[position % capacity]) |*value, *word| {
                value.* = @atomicLoad(u64, word, .monotonic);
            }
            request.* = std.mem.bytesToValue(Request, std.mem.asBytes(&words));
        }
        cursor.* = first + count;
        return count;
    }
};

//! One response that was sampled for the caching advice, which shows the operator what else could
//! be cached. This file hashes the body, and reports it to neuro/features/advice/samples.py.
//! drivers/advice_sampling.zig selects the responses.
//!
//! The advice compares these hashes to find out whether different clients get the same page. Python
//! gets no body, and the hash is keyed with the secret of the cache file. It covers the decoded
//! body, because equal pages can differ after compression: Django pads the gzip header at random.

const std = @import("std");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const python = @import("../messages/python.zig");
const decoder = @import("../../compression/decoder.zig");
const memory_account = @import("../../memory_account.zig");
const Coding = @import("../../compression/encoder.zig").Coding;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Lines = @import("../../http/response_parser.zig").Lines;
const Object = @import("../../arena/object_layout.zig").Object;
const Reason = @import("../../http/caching/types.zig").Reason;
const Source = @import("../../shared/limits/sampling_rate.zig").Source;

/// The largest response body that is hashed to find out whether different clients get the same
/// page. Decoding and hashing this much takes about 1 ms.
pub const body_bytes_max = 512 << 10;
/// For each multiple of this size, a hashed body counts as one more sample against the sampling
/// rate limit. Decoding and hashing this much costs about as much as all other work on a sample.
const bytes_per_sample = 128 << 10;
pub const no_hash = 0;

pub const ResponseSample = struct {
    source: Source,
    weight: u64,
    reason: Reason,
    /// If the sampled request has a session cookie: the body hash of the cached response that
    /// anonymous clients get for the same URL, and when the origin sent that response. Equal hashes
    /// suggest that the cookie does not affect the page.
    baseline: u64 = no_hash,
    baseline_born_s: u64 = 0,
    /// The part of the sampled response's body that has arrived, still in the origin's content
    /// coding.
    body: std.ArrayList(u8) = .empty,
    is_sent: bool = false,

    pub fn deinit(self: *ResponseSample) void {
        memory_account.freeList(&self.body);
    }

    pub fn append(
        self: *ResponseSample,
        input: *const Input,
        fetch: *const Fetch,
        bytes: []const u8,
    ) void {
        if (self.is_sent) return;
        if (self.body.items.len + bytes.len > body_bytes_max or isMemoryScarce(input)) {
            return self.end(input, fetch, null);
        }
        self.body.appendSlice(fetch.allocator(), bytes) catch self.end(input, fetch, null);
    }

    /// Send the sampled response's status, headers and body hash to Python. `body` is the complete
    /// body, or null if it is unavailable, in which case no hash is sent. Further calls do nothing.
    pub fn end(
        self: *ResponseSample,
        input: *const Input,
        fetch: *const Fetch,
        body: ?[]const u8,
    ) void {
        if (self.is_sent) return;
        const head = &fetch.reading.head;
        const hash = if (body) |bytes| self.hashBody(input, head.lines, bytes) else no_hash;
        self.send(input, fetch, head.status, head.lines, hash);
    }

    pub fn send(
        self: *ResponseSample,
        input: *const Input,
        fetch: *const Fetch,
        status: u16,
        lines: []const u8,
        hash: u64,
    ) void {
        self.is_sent = true;
        self.deinit();
        const credentials = input.findCauses(.bypass, &.{});
        python.notify(input, .routine, .{ .advice_sample = .{
            .weight = self.weight,
            .first_byte_us = fetch.first_byte_us,
            .status = status,
            .body_hash = hash,
            .baseline_hash = self.baseline,
            .baseline_born_s = self.baseline_born_s,
            .reason = self.reason.code(),
            .credentials = credentials.text(),
            .header_lines = lines,
        } });
    }

    /// Return a hash of a cached object's decoded body. Returns `no_hash` if the body is empty or
    /// too large, if memory is scarce, or if reading it would wait for the disk.
    pub fn hashObject(self: *const ResponseSample, input: *const Input, object: *Object) u64 {
        const slab, const allocator = .{ input.loop().slab, input.loop().memory.allocator() };
        if (object.filled() == 0 or object.filled() > body_bytes_max or isMemoryScarce(input)) {
            return no_hash;
        }
        const copy = body_disk_reads.copyBody(slab, object, allocator) orelse return no_hash;
        defer allocator.free(copy);
        return self.hashBody(input, object.headers(), copy);
    }

    fn hashBody(
        self: *const ResponseSample,
        input: *const Input,
        lines: []const u8,
        body: []const u8,
    ) u64 {
        if (body.len > body_bytes_max or isMemoryScarce(input)) return no_hash;
        const loop = input.loop();
        var work_bytes = body.len;
        defer loop.shared.advice_rate.charge(
            self.source,
            work_bytes / bytes_per_sample,
            loop.now_ms,
        );
        const name = Lines.find(lines, "content-encoding") orelse return loop.slab.hashKey(body).lo;
        const coding = std.meta.stringToEnum(Coding, name.value) orelse return no_hash;
        // Unlike `alloc`, this does not touch the pages that the decoder leaves unused.
        const allocator = loop.memory.allocator();
        const start = allocator.rawAlloc(body_bytes_max, .@"1", 0) orelse return no_hash;
        const out: []u8 = start[0..body_bytes_max];
        defer allocator.rawFree(out, .@"1", 0);
        const decoded = decoder.decode(coding, body, out);
        work_bytes = (decoded orelse out).len;
        return loop.slab.hashKey(decoded orelse return no_hash).lo;
    }
};

fn isMemoryScarce(input: *const Input) bool {
    return input.loop().shared.buffer_budget.isUnderPressure();
}

//! The body of an origin's response as clients get it: unchanged, compressed, cut to the client's
//! range, or replaced by an error page.
//!
//! Compression runs in bounded steps, for which the misses of a thread take turns, so that it never
//! delays cache hits for long.

const std = @import("std");
const caching_digest = @import("../../http/caching/digest.zig");
const python = @import("../messages/python.zig");
const memory_account = @import("../../memory_account.zig");
const upstream_fetch = @import("../../upstream/fetch.zig");
const Encoder = @import("../../compression/encoder.zig").Encoder;
const Fetch = @import("../../upstream/fetch.zig").Fetch;
const Input = @import("../state/input.zig").Input;
const Mode = @import("../../compression/encoder.zig").Mode;
const PeerCheck = @import("peer_check.zig").PeerCheck;
const ResponseSample = @import("../learning/response_sample.zig").ResponseSample;
const Scratch = @import("../../http/scratch.zig").Scratch;
const Span = @import("../../http/caching/range.zig").Span;
const Transformed = @import("../../rules/origin/response_rules.zig").Transformed;

/// How many steps of the origin I/O scheduler (upstream/scheduler.zig) it costs to compress one
/// full chunk of a body as soon as it arrives. A thread has a limited number of such steps per
/// iteration, so this bounds how many bodies it compresses before it serves hits again.
const fetch_steps_per_step = 8;
/// How long the compressor may hold back output while the origin pauses. After that, it is flushed,
/// so that the client gets what has arrived.
const flush_after_ms = 20;

pub const State = enum { open, ended, failed };

/// The response from an origin or a peer whose body is being read.
pub const Upstream = struct {
    fetch: *Fetch,
    /// Verifies the checksum of a body from another node. Null if the response is from an origin.
    peer_check: ?*PeerCheck,
};

pub const BodyFilter = struct {
    /// The length of the body as the client gets it, after any compression or cutting to a range.
    /// Null if it is not known in advance.
    length: ?u64 = null,
    /// The whole body as the client gets it, if all of it was already available when the filter was
    /// opened. In that case, `read` must not be called.
    complete: ?[]const u8 = null,
    /// The filtered body bytes that `read` has produced. They accumulate until the caller has used
    /// them and calls `clearOutput`.
    output: std.ArrayList(u8) = .empty,
    /// If the client gets only a range of the body: how many of the arriving bytes are still to be
    /// skipped (`offset`), and how many are then still to be sent (`length`).
    part: ?Span = null,
    encoder: ?*Encoder = null,
    /// Whether it is this response's turn to compress one chunk. The responses of a thread take
    /// turns, so that compression does not delay cache hits for long.
    may_compress: bool = false,
    flush_at_ms: ?u64 = null,
    /// Checks the body against the digest that the origin has stated in a header, before any
    /// compression. Null if no digest is checked.
    verifier: ?*caching_digest.Verifier = null,
    advice: ?*ResponseSample = null,
    state: State = .open,

    pub fn deinit(self: *BodyFilter) void {
        if (self.encoder) |encoder| encoder.destroy();
        if (self.advice) |advice| advice.deinit();
        memory_account.freeList(&self.output);
        self.* = .{};
    }

    /// Set up the filter for a response body, which `action` says to leave unchanged, cut to a
    /// range, replace or compress. This consumes no bytes of the response, so it can be called
    /// again if the cache write cannot start.
    pub fn open(
        self: *BodyFilter,
        input: *const Input,
        fetch: *Fetch,
        action: @FieldType(Transformed, "body"),
    ) error{OutOfMemory}!void {
        self.deinit();
        const arrived: ?[]const u8 = if (fetch.phase == .done) fetch.reading.body.items else null;
        const declared = fetch.reading.head.content_length;
        switch (action) {
            .unchanged => self.complete = arrived,
            .part => |part| {
                self.part = part;
                self.length = part.length;
                return;
            },
            .replaced => |page| self.complete = page,
            .encoded => |encoded| {
                const expected_length = if (arrived) |body| body.len else declared;
                self.encoder = try Encoder.create(
                    encoded.coding,
                    expected_length,
                    &input.loop().shared.buffer_budget,
                    .of(fetch),
                );
                const step_bytes = self.encoder.?.stepBytes();
                if (arrived == null or arrived.?.len > step_bytes) return;
                try self.encoder.?.write(arrived.?, .finish, &self.output);
                fetch.fetches.steps_left -|= arrived.?.len * fetch_steps_per_step / step_bytes;
                self.complete = self.output.items;
            },
        }
        self.length = if (self.complete) |body| body.len else declared;
    }

    /// If the origin states a digest of the body in a header such as Content-Digest, start
    /// verifying the body against it. Call after `open` and before `read`. `isIntact` has the
    /// result.
    pub fn verifyDigest(
        self: *BodyFilter,
        input: *Input,
        fetch: *Fetch,
        scratch: *Scratch,
    ) Scratch.Error!void {
        const verifier = try createVerifier(input, fetch, scratch) orelse return;
        if (self.complete != null) verifier.update(fetch.reading.body.items);
        self.verifier = verifier;
    }

    /// Whether the complete body has the length and the digest that the origin stated.
    pub fn isIntact(self: *const BodyFilter, input: *const Input, fetch: *const Fetch) bool {
        if (self.verifier) |verifier| {
            if (!verifier.matches()) {
                python.notify(input, .immediate, .{ .digest_mismatch = @tagName(verifier.hash) });
                return false;
            }
        }
        return !fetch.reading.has_extra_bytes;
    }

    /// Filter the body bytes that have arrived, append the result to `output`, and update `state`
    /// if the body has ended or failed. Returns true if more bytes wait for compression. That
    /// continues in the first call after `may_compress` is set.
    pub fn read(self: *BodyFilter, input: *const Input, upstream: Upstream) bool {
        if (self.state != .open) return false;
        const fetch = upstream.fetch;
        if (upstream.peer_check != null and !upstream.peer_check.?.verify(input, fetch)) {
            self.state = .failed;
            return false;
        }
        const had_bytes = fetch.reading.body.items.len;
        const progress =
            if (self.encoder != null) self.compress(input, fetch) else self.move(input, fetch);
        const is_drained = progress catch {
            self.state = .failed;
            return false;
        };
        if (is_drained and fetch.phase == .done) self.state = .ended;
        if (is_drained and fetch.phase == .failed) self.state = .failed;
        if (self.state == .ended) {
            if (self.advice) |advice| advice.end(input, fetch, advice.body.items);
        }
        if (self.state == .open and fetch.reading.body.items.len < had_bytes) fetch.wake();
        return !is_drained;
    }

    pub fn clearOutput(self: *BodyFilter) void {
        memory_account.freeList(&self.output);
    }

    fn observe(self: *BodyFilter, input: *const Input, fetch: *Fetch, bytes: []const u8) void {
        if (self.verifier) |verifier| verifier.update(bytes);
        if (self.advice) |advice| advice.append(input, fetch, bytes);
    }

    fn move(self: *BodyFilter, input: *const Input, fetch: *Fetch) error{OutOfMemory}!bool {
        const received = &fetch.reading.body;
        self.observe(input, fetch, received.items);
        if (self.part) |*part| {
            const skipped_bytes = @min(part.offset, received.items.len);
            const rest = received.items[skipped_bytes..];
            const kept = rest[0..@min(part.length, rest.len)];
            try self.output.appendSlice(fetch.allocator(), kept);
            part.offset -= skipped_bytes;
            part.length -= kept.len;
        } else if (self.output.items.len == 0) {
            std.mem.swap(std.ArrayList(u8), &self.output, received);
        } else {
            try self.output.appendSlice(fetch.allocator(), received.items);
        }
        memory_account.freeList(received);
        return true;
    }

    /// Compress one chunk of the body bytes that have arrived, if it is this response's turn
    /// (`may_compress`). Returns true if nothing is left to compress for now.
    fn compress(self: *BodyFilter, input: *const Input, fetch: *Fetch) error{OutOfMemory}!bool {
        const received = &fetch.reading.body;
        const now_ms = input.loop().now_ms;
        const is_flush_due = self.flush_at_ms != null and now_ms >= self.flush_at_ms.?;
        if (received.items.len == 0 and fetch.phase != .done and !is_flush_due) return true;
        if (self.may_compress) {
            self.may_compress = false;
            const count = @min(received.items.len, self.encoder.?.stepBytes());
            const is_last = count == received.items.len;
            const flushes = is_last and is_flush_due;
            self.observe(input, fetch, received.items[0..count]);
            const mode: Mode = if (is_last and fetch.phase == .done)
                .finish
            else if (flushes)
                .flush
            else
                .more;
            try self.encoder.?.write(received.items[0..count], mode, &self.output);
            if (is_last) {
                memory_account.freeList(received);
            } else {
                received.replaceRangeAssumeCapacity(0, count, &.{});
            }
            self.flush_at_ms = if (flushes)
                null
            else
                self.flush_at_ms orelse now_ms + flush_after_ms;
            if (self.flush_at_ms) |at_ms| fetch.setAlarm(at_ms -| now_ms);
            if (is_last) return true;
        }
        return false;
    }
};

/// Return a verifier that checks a body against the digest in a response header such as
/// Content-Digest, or null if the origin states no digest.
pub fn createVerifier(
    input: *Input,
    fetch: *Fetch,
    scratch: *Scratch,
) Scratch.Error!?*caching_digest.Verifier {
    const head = &fetch.reading.head;
    var digest = try caching_digest.find(
        scratch,
        head.status,
        try .parse(scratch, head.lines),
    ) orelse return null;
    digest.value = try input.keep(digest.value);
    const verifier = try input.arena.allocator().create(caching_digest.Verifier);
    verifier.* = .init(digest);
    return verifier;
}

/// Set how many body bytes a fetch may buffer while it is written to the cache. The limit is small
/// if memory is scarce.
pub fn setStoringWindow(input: *const Input, fetch: *Fetch) void {
    fetch.window = if (input.loop().shared.buffer_budget.isUnderPressure())
        upstream_fetch.window_bytes_first
    else
        upstream_fetch.window_bytes;
}

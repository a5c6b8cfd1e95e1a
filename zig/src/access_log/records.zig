//! The records that an engine thread queues for the access log, and how they become entries.
//!
//! A request has up to three records with one serial number: its text when the headers are parsed,
//! a note with the reason for the cache status, and the response when it ends. They are separate
//! because the request's bytes may be gone by then.

const std = @import("std");
const sys = @import("../sys.zig");
const abi_types = @import("../shared/abi_types.zig");
const access_log_ring = @import("../shared/access_log_ring.zig");
const Head = access_log_ring.Head;

/// The writer is woken after this many bytes, so that one run takes less than a millisecond.
const wake_bytes = 128 << 10;
/// Memory for requests in progress: about 65,000 from browsers. Beyond it, the oldest is dropped.
const pending_bytes_max = 32 << 20;
const reason_bytes_max = 64;

/// Why a response that is not a plain hit has its cache status.
pub const Note = struct {
    reason: []const u8 = "",
    /// The reason that the causes belong to, also if `reason` names a peer.
    cache_reason: []const u8 = "",
    /// A list of causes.zig.
    causes: []const u8 = "",
};

/// The records of one engine thread, which never waits for the writer.
pub const Queue = struct {
    ring: access_log_ring.Ring = .{},
    /// The writer's eventfd, or -1 before it has started.
    wake_fd: *const std.atomic.Value(i32),
    next_wake_bytes: u64 = wake_bytes,
    /// Whether the writer has found nothing to write, so that the next record must wake it.
    is_awaited: std.atomic.Value(bool) = .init(false),

    /// Returns false if the ring is 3/4 full. The rest is for the requests that it has accepted.
    pub fn pushRequest(self: *Queue, head: *const Head, texts: *const access_log_ring.Texts) bool {
        defer self.wakeIfAwaited();
        return self.ring.hasSpace(self.ring.bytes.len / 4) and self.ring.push(head, texts);
    }

    pub fn pushNote(self: *Queue, serial: u64, note: Note) void {
        _ = self.ring.pushParts(.{ .kind = .note, .serial = serial }, &.{
            note.reason[0..@min(note.reason.len, reason_bytes_max)],
            " ",
            note.cache_reason[0..@min(note.cache_reason.len, reason_bytes_max)],
            " ",
            note.causes,
        });
    }

    /// Returns false if the ring is full.
    pub fn pushResponse(self: *Queue, access: *const abi_types.Access) bool {
        const head = Head{ .kind = .response, .serial = access.serial };
        if (!self.ring.pushParts(head, &.{std.mem.asBytes(access)})) return false;
        const written = self.ring.written.load(.monotonic);
        if (written >= self.next_wake_bytes) {
            self.next_wake_bytes = written + wake_bytes;
            wake(self.wake_fd.load(.acquire));
        }
        self.wakeIfAwaited();
        return true;
    }

    fn wakeIfAwaited(self: *Queue) void {
        if (!self.is_awaited.load(.monotonic)) return;
        self.is_awaited.store(false, .monotonic);
        wake(self.wake_fd.load(.acquire));
    }
};

pub fn wake(fd: i32) void {
    if (fd >= 0) _ = sys.os.write(fd, &std.mem.toBytes(@as(u64, 1)), @sizeOf(u64));
}

/// A request and its response, complete or not.
pub const Entry = struct {
    head: Head,
    /// Empty if the request could not be parsed.
    texts: access_log_ring.Texts = .{ .method = "", .target = "", .authority = "" },
    note: Note = .{},
    access: abi_types.Access,
};

/// Keeps the records of each request until that of its response arrives.
pub const Joiner = struct {
    by_serial: std.AutoArrayHashMapUnmanaged(u64, *Pending) = .empty,
    by_age: std.DoublyLinkedList = .{},
    used_bytes: usize = 0,
    /// Holds the texts of the last entry.
    finished: ?*Pending = null,

    const Pending = struct {
        node: std.DoublyLinkedList.Node = .{},
        head: Head,
        texts: []const u8,
        note: []const u8 = "",
    };

    /// Add a record. For a response, return an entry that is valid until the next call, or an
    /// error if its request has been dropped.
    pub fn add(self: *Joiner, head: Head, payload: []const u8) error{Dropped}!?Entry {
        if (self.finished) |pending| self.remove(pending);
        self.finished = null;
        while (self.used_bytes > pending_bytes_max) self.removeOldest();
        switch (head.kind) {
            .request => self.addRequest(head, payload) catch {},
            .note => if (self.by_serial.get(head.serial)) |pending| {
                self.used_bytes -= pending.note.len;
                sys.allocator.free(pending.note);
                pending.note = sys.allocator.dupe(u8, payload) catch "";
                self.used_bytes += pending.note.len;
            },
            .response => return try self.finish(std.mem.bytesToValue(abi_types.Access, payload)),
        }
        return null;
    }

    pub fn deinit(self: *Joiner) void {
        while (self.by_age.first != null) self.removeOldest();
        self.by_serial.deinit(sys.allocator);
    }

    fn addRequest(self: *Joiner, head: Head, texts: []const u8) !void {
        try self.by_serial.ensureUnusedCapacity(sys.allocator, 1);
        const pending = try sys.allocator.create(Pending);
        errdefer sys.allocator.destroy(pending);
        pending.* = .{ .head = head, .texts = try sys.allocator.dupe(u8, texts) };
        self.by_serial.putAssumeCapacity(head.serial, pending);
        self.by_age.append(&pending.node);
        self.used_bytes += @sizeOf(Pending) + texts.len;
    }

    fn finish(self: *Joiner, access: abi_types.Access) error{Dropped}!Entry {
        if (access.serial == 0) {
            return .{ .head = .{ .serial = 0, .received_us = access.time_us }, .access = access };
        }
        const pending = self.by_serial.get(access.serial) orelse return error.Dropped;
        self.finished = pending;
        var words = std.mem.splitScalar(u8, pending.note, ' ');
        return .{
            .head = pending.head,
            .texts = .decode(&pending.head, pending.texts),
            .note = .{
                .reason = words.first(),
                .cache_reason = words.next() orelse "",
                .causes = words.rest(),
            },
            .access = access,
        };
    }

    fn removeOldest(self: *Joiner) void {
        self.remove(@fieldParentPtr("node", self.by_age.first.?));
    }

    fn remove(self: *Joiner, pending: *Pending) void {
        _ = self.by_serial.swapRemove(pending.head.serial);
        self.by_age.remove(&pending.node);
        self.used_bytes -= @sizeOf(Pending) + pending.texts.len + pending.note.len;
        sys.allocator.free(pending.texts);
        sys.allocator.free(pending.note);
        sys.allocator.destroy(pending);
    }
};

test "access log: requests wait for their responses in any order, in bounded memory" {
    var joiner = Joiner{};
    defer joiner.deinit();
    const texts: [8192]u8 = @splat('a');
    const last = pending_bytes_max / texts.len + 1;
    for (1..last + 1) |serial| _ = try joiner.add(.{ .serial = serial }, &texts);
    _ = try joiner.add(.{ .kind = .note, .serial = last - 1 }, "peer-2 private a:b,c:d");
    const head = Head{ .kind = .response, .serial = 0 };
    for ([_]u64{ last, last - 1 }, [_][]const u8{ "", "a:b,c:d" }) |serial, causes| {
        const entry = try joiner.add(head, std.mem.asBytes(&abi_types.Access{ .serial = serial }));
        try std.testing.expectEqualStrings(causes, entry.?.note.causes);
    }
    const oldest = abi_types.Access{ .serial = 1 };
    try std.testing.expectError(error.Dropped, joiner.add(head, std.mem.asBytes(&oldest)));
}

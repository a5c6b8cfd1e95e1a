//! Response bodies that are read from the slices of a sliced object (slab/slice_layout.zig).
//!
//! A range inside one slice is sent like a range of any other object. For a longer range, a `Walk`
//! gives the body source one slice at a time, so a response pins only the manifest and one slice,
//! however long it is. Later slices can therefore be evicted or purged before they are due. The
//! response then continues as a miss, which fetches the missing bytes of the same version
//! (fetch/slices/transfer.zig).

const in_flight_request_limit = @import("../shared/limits/in_flight_request_limit.zig");
const body_disk_reads = @import("../slab/body_disk_reads.zig");
const purge = @import("../slab/purge/purge.zig");
const corruption_check = @import("../slab/maintenance/corruption_check.zig");
const request_events = @import("request_events.zig");
const memory_account = @import("../memory_account.zig");
const ClientTag = @import("../eviction/usage.zig").ClientTag;
const Exchange = @import("exchange.zig").Exchange;
const Layout = @import("../slab/slice_layout.zig").Layout;
const LoopContext = @import("event_loop_context.zig").LoopContext;
const Object = @import("../slab/slab.zig").Object;
const Request = @import("../http/request_semantics.zig").Request;
const Site = @import("../rules/site_table.zig").Site;
const Slab = @import("../slab/slab.zig").Slab;

/// Slices after the first that are looked up before a response starts, in addition to its last.
/// This bounds the cost of a request such as `bytes=0-`, which players usually abandon early.
const checked_slices_max = 256;

/// The bytes [first, end) of one object's body, and the walk over the slices that follow, if any.
pub const Part = struct { object: *Object, first: u64, end: u64, walk: ?*Walk = null };

/// Return the first part of the nonempty range [first, end) of a sliced object. Returns null if the
/// request must become a miss, because a slice is missing or not verified yet. The caller must pass
/// a returned walk to the exchange's body source.
pub fn open(
    loop: *LoopContext,
    exchange: *Exchange,
    request: *const Request,
    site: *const Site,
    manifest: *Object,
    layout: Layout,
    first: u64,
    end: u64,
) ?Part {
    var cursor = Cursor{
        .manifest = manifest,
        .layout = layout,
        .at = first,
        .end = end,
        .hit_count = loop.stats.requests,
        .client = exchange.clientTag(),
    };
    if (!cursor.areLaterSlicesStored(loop.slab)) return null;
    var part = cursor.take(loop.slab) orelse return null;
    if (cursor.isDone()) return part;
    const settings = loop.sites.findHost(request.authority.slice()).fetch_settings.load(.acquire);
    const key = purge.primaryOf(manifest.key());
    const event = request_events.createRequest(
        loop,
        exchange,
        request,
        key,
        loop.slab.hashKey(key),
    ) orelse return null;
    defer if (part.walk == null) event.destroy();
    event.attachSnapshot(loop, request, site, settings) catch return null;
    const walk = exchange.link.memory.allocator().create(Walk) catch return null;
    exchange.has_local_events = true;
    event.moveTo(exchange.link.memory);
    exchange.request_body_bytes = 0;
    exchange.on_half_close = .serve;
    loop.slab.pin(manifest);
    walk.* = .{
        .cursor = cursor,
        .event = event,
        .quota_keys = in_flight_request_limit.quotaKeysOf(
            loop.slab,
            &exchange.client,
            request,
            site,
        ),
    };
    part.walk = walk;
    return part;
}

/// The range [at, end) of a sliced object that has not been passed to the body source yet.
const Cursor = struct {
    manifest: *Object,
    layout: Layout,
    at: u64,
    end: u64,
    /// Selects the slices whose checksums are spot-checked.
    hit_count: u64,
    client: ClientTag,

    pub fn isDone(self: *const Cursor) bool {
        return self.at == self.end;
    }

    /// Return the next part without advancing, or null if its slice is missing.
    fn peek(self: *const Cursor, slab: *Slab) ?Part {
        const slice = self.layout.find(
            slab,
            self.manifest,
            self.at / self.layout.slice_bytes,
        ) orelse return null;
        const first = self.at % self.layout.slice_bytes;
        return .{
            .object = slice,
            .first = first,
            .end = @min(slice.bodyLength(), first + (self.end - self.at)),
        };
    }

    /// Advance past the next part and return it, or return null if its slice cannot be served.
    pub fn take(self: *Cursor, slab: *Slab) ?Part {
        const part = self.peek(slab) orelse return null;
        if (!corruption_check.isServable(slab, part.object, self.hit_count)) return null;
        slab.touch(part.object, self.client);
        self.hit_count += 1;
        self.at += part.end - part.first;
        return part;
    }

    /// Queue disk reads for the next `byte_count` bytes, up to the first missing slice.
    pub fn readAhead(self: *const Cursor, slab: *Slab, byte_count: u64) void {
        var ahead = self.*;
        ahead.end = @min(self.end, self.at +| byte_count);
        while (!ahead.isDone()) {
            const part = ahead.peek(slab) orelse return;
            body_disk_reads.request(slab, part.object, part.first, part.end);
            ahead.at += part.end - part.first;
        }
    }

    fn areLaterSlicesStored(self: *const Cursor, slab: *Slab) bool {
        const first = self.at / self.layout.slice_bytes;
        const last = (self.end - 1) / self.layout.slice_bytes;
        const checked = @min(last, first +| checked_slices_max);
        for (first..checked) |before| {
            if (!self.isStored(slab, before + 1)) return false;
        }
        return checked == last or self.isStored(slab, last);
    }

    fn isStored(self: *const Cursor, slab: *Slab, number: u64) bool {
        const slice = self.layout.find(slab, self.manifest, number) orelse return false;
        return !slice.isUnverified() and !slice.isDamaged();
    }
};

/// State of a response that spans several slices. The body source owns it. It pins the manifest.
pub const Walk = struct {
    cursor: Cursor,
    /// The REQUEST event for `startMiss`, created in advance because the request's bytes are not
    /// kept. Null once the miss has it.
    event: ?*request_events.Blob,
    quota_keys: in_flight_request_limit.QuotaKeys,

    pub fn destroy(self: *Walk, slab: *Slab) void {
        if (self.event) |event| event.destroy();
        slab.unpin(self.cursor.manifest);
        memory_account.free(self);
    }

    /// Start a miss for the rest of the body, unless that has been done. Returns false if the
    /// response must be aborted, because there is no free request slot.
    pub fn startMiss(self: *Walk, loop: *LoopContext, exchange: *Exchange) bool {
        const blob = self.event orelse return true;
        blob.event.serial = exchange.account.access.serial;
        exchange.slot = loop.shared.responding.take(self.quota_keys) orelse
            loop.shared.waiting.take(self.quota_keys) orelse return false;
        self.event = null;
        blob.moveTo(&loop.memory);
        request_events.sendRequest(loop, exchange, blob);
        return true;
    }
};

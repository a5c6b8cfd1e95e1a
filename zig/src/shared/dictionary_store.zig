//! The node's compression dictionaries and deltas; see dictionary/negotiation.zig.
//!
//! They are kept on the heap, so no choice of dictionaries by clients can evict a cached response.
//! Pages, assets and deltas each have their own LRU list and limit, so a crawl of the pages does
//! not evict the previous version of a bundle. Items are immutable and reference-counted. All
//! methods are thread-safe.

const std = @import("std");
const sys = @import("../sys.zig");
const Hash = @import("../arena/object_layout.zig").Hash;
const Mutex = @import("../threads.zig").Mutex;

/// Each class may use this fraction of the size of the buffer budget, up to `class_bytes_ceiling`.
const budget_divisor = 8;
/// About 2,500 compressed pages.
const class_bytes_ceiling = 32 << 20;
/// Every site with many pages fills their class, so its limit also follows the size of the cache.
const cache_divisor = 32;
const page_bytes_floor = 8 << 20;
/// An estimate of an item's share of the index and of the allocator's overhead.
const overhead_bytes = 80;

pub const Class = enum { page, asset, delta };

pub const Content = struct {
    class: Class,
    bytes: []const u8 = "",
    /// For a dictionary: the content coding of `bytes`, and the path and query that it came from.
    coding: []const u8 = "",
    target: []const u8 = "",
    decoded_bytes: u32 = 0,
};

pub const Item = struct {
    key: Hash,
    content: Content,
    size_bytes: usize,
    references: std.atomic.Value(u32) = .init(1),
    node: std.DoublyLinkedList.Node = .{},

    fn create(key: Hash, content: Content) ?*Item {
        const texts_bytes = content.bytes.len + content.coding.len + content.target.len;
        const block = sys.allocateBytes(@sizeOf(Item) + texts_bytes) orelse return null;
        const self: *Item = @ptrCast(block.ptr);
        self.* = .{ .key = key, .content = content, .size_bytes = block.len };
        var rest: []u8 = block[@sizeOf(Item)..];
        inline for (.{ "bytes", "coding", "target" }) |name| {
            const text = @field(content, name);
            @memcpy(rest[0..text.len], text);
            @field(self.content, name) = rest[0..text.len];
            rest = rest[text.len..];
        }
        return self;
    }

    pub fn release(self: *Item) void {
        if (self.references.fetchSub(1, .acq_rel) > 1) return;
        sys.freeBytes(@as([*]const u8, @ptrCast(self))[0..self.size_bytes]);
    }
};

pub const DictionaryStore = struct {
    bytes_max: std.EnumArray(Class, u64),
    mutex: Mutex align(64) = .{},
    /// Unlike a plain hash map, this one does not slow down after many removals.
    index: std.AutoArrayHashMapUnmanaged(Hash, *Item) = .empty,
    queues: std.EnumArray(Class, Queue) = .initFill(.{}),

    /// The least recently used item comes first.
    const Queue = struct { items: std.DoublyLinkedList = .{}, bytes: u64 = 0 };

    pub fn init(buffer_bytes_max: u64, cache_bytes: u64) DictionaryStore {
        const limit = @min(buffer_bytes_max / budget_divisor, class_bytes_ceiling);
        const page_limit = @min(limit, @max(cache_bytes / cache_divisor, page_bytes_floor));
        return .{ .bytes_max = .init(.{ .page = page_limit, .asset = limit, .delta = limit }) };
    }

    pub fn deinit(self: *DictionaryStore) void {
        for (self.index.values()) |item| item.release();
        self.index.deinit(sys.allocator);
    }

    /// Return an item and mark it as used. The caller must release it.
    pub fn acquire(self: *DictionaryStore, key: Hash) ?*Item {
        self.mutex.lock();
        defer self.mutex.unlock();
        const item = self.index.get(key) orelse return null;
        const queue = self.queues.getPtr(item.content.class);
        queue.items.remove(&item.node);
        queue.items.append(&item.node);
        _ = item.references.fetchAdd(1, .monotonic);
        return item;
    }

    /// Mark an item as used, and return whether it exists.
    pub fn touch(self: *DictionaryStore, key: Hash) bool {
        (self.acquire(key) orelse return false).release();
        return true;
    }

    /// Whether an item of this size may be stored.
    pub fn fits(self: *const DictionaryStore, class: Class, size_bytes: usize) bool {
        return size_bytes <= self.bytes_max.get(class) / 2;
    }

    /// Store a copy of `content`, unless the key exists, it is too large, or memory has run out.
    pub fn put(self: *DictionaryStore, key: Hash, content: Content) void {
        if (!self.fits(content.class, content.bytes.len) or self.touch(key)) return;
        const item = Item.create(key, content) orelse return;
        self.mutex.lock();
        defer self.mutex.unlock();
        const slot = self.index.getOrPut(sys.allocator, key) catch return item.release();
        if (slot.found_existing) return item.release();
        slot.value_ptr.* = item;
        const queue = self.queues.getPtr(content.class);
        queue.items.append(&item.node);
        queue.bytes += item.size_bytes + overhead_bytes;
        while (queue.bytes > self.bytes_max.get(content.class)) {
            const oldest: *Item = @fieldParentPtr("node", queue.items.popFirst().?);
            queue.bytes -= oldest.size_bytes + overhead_bytes;
            _ = self.index.swapRemove(oldest.key);
            oldest.release();
        }
    }
};

test "dictionary store: a flood of deltas evicts only the deltas that are not in use" {
    var store = DictionaryStore.init(budget_divisor * 100_000, 0);
    defer store.deinit();
    const page, const popular = [_]Hash{ .{ .lo = 0, .hi = 1 }, .{ .lo = 1, .hi = 1 } };
    store.put(page, .{ .class = .page, .bytes = "page" });
    store.put(popular, .{ .class = .delta });
    store.put(.{ .lo = 0, .hi = 0 }, .{ .class = .delta, .bytes = "held" });
    const held = store.acquire(.{ .lo = 0, .hi = 0 }).?;
    defer held.release();
    const bytes: [1000]u8 = @splat(0);
    for (1..1000) |number| {
        store.put(.{ .lo = number, .hi = 0 }, .{ .class = .delta, .bytes = &bytes });
        try std.testing.expect(store.touch(popular) and store.index.count() < 100);
    }
    try std.testing.expect(store.touch(page) and !store.touch(held.key));
    try std.testing.expectEqualStrings("held", held.content.bytes);
}

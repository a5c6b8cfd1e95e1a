//! The model of the site's content, from which origins respond and against which clients check.
//!
//! Each response names its `Representation` in a header, and the body is a function of that name.

const std = @import("std");
const http1 = @import("http1.zig");
const world = @import("world.zig");
const pick = world.pick;

pub const host = "site.test";
/// The engine stores this header, and sends it with 200 and 206.
pub const name_header = "content-disposition";
/// With any other disposition, images would not be converted.
pub const name_prefix = "inline; name=";
pub const languages = [_][]const u8{ "en", "de", "fr" };
/// The fuzzers request only the first resources.
pub const fuzzed_count = 8;

/// Every body is a part of these random bytes.
var noise: [2 << 20]u8 = undefined;
var resources: std.ArrayList(*Resource) = .empty;
var typical: Properties = undefined;

pub fn init() void {
    world.generator.fill(&noise);
    typical = .draw();
    switch (world.scenario.theme) {
        .mixed => {},
        .large_files => {
            typical.extension, typical.supports_ranges = .{ .mp4, true };
            typical.size_bytes = pick(usize, &.{ 20_000, 40_000, 40_000, 140_000 });
            typical.cache_control = world.pickText(&.{ "max-age=1", "max-age=600" });
            typical.vary = if (world.oneIn(3)) .none else .@"accept-encoding";
            typical.framing, typical.change_period = .{ .length, pick(u32, &.{ 0, 20 }) };
        },
        .images => {
            typical.extension = .png;
            typical.cache_control = world.pickText(&.{ "max-age=1", "public" });
            typical.size_bytes = pick(usize, &.{ 5000, 20_000 });
            typical.supports_ranges = world.oneIn(2);
            if (world.oneIn(2)) typical.validator = .none;
        },
    }
}

/// Return the bytes that belong to a seed.
pub fn bytesOf(seed: u64, count: usize) []const u8 {
    return noise[std.hash.int(seed) % (noise.len - count) ..][0..count];
}

/// Return a body size. Many are next to a buffer size, a window or a slice boundary.
pub fn pickSize() usize {
    if (world.oneIn(300)) return pick(usize, &.{ 600_000, 1_200_000 });
    if (world.oneIn(6)) return pick(usize, &.{ 65_536, 70_000, 110_000, 140_000, 262_145 });
    return pick(usize, &.{ 0, 1, 300, 300, 1500, 1500, 5000, 5000, 16_384, 16_385, 32_769 });
}

/// Return what the model of the image converter makes of an original.
pub fn convertImage(original: []const u8) []const u8 {
    return original[original.len / 2 ..];
}

const Properties = struct {
    /// Selects the site's rules; see tests/engine/sim/sites.py.
    directory: []const u8,
    extension: enum { html, mp4, png, events },
    size_bytes: usize,
    /// With `public` alone, Expires sets the lifetime.
    cache_control: []const u8,
    validator: enum { strong, weak, none },
    framing: enum { length, chunked, close },
    vary: enum { none, @"accept-language", @"accept-encoding" },
    supports_ranges: bool,
    has_digest: bool,
    /// The resource changes before one in this many origin requests; 0 for never.
    change_period: u32,

    fn draw() Properties {
        return .{
            .directory = world.pickText(&.{ "a", "a", "a", "routed", "ttl", "old", "stale" }),
            .extension = choose("extension", &.{ .html, .mp4, .mp4, .mp4, .png, .png, .events }),
            .size_bytes = pickSize(),
            .cache_control = world.pickText(&.{
                "max-age=1",
                "public",
                "max-age=600",
                "public, max-age=600",
                "max-age=1, stale-while-revalidate=5",
                "max-age=1, stale-if-error=60",
                "no-cache",
                "private",
            }),
            .validator = choose("validator", &.{ .strong, .strong, .weak, .none }),
            .framing = choose("framing", &.{ .length, .length, .length, .chunked, .close }),
            .vary = choose("vary", &.{ .none, .none, .@"accept-language", .@"accept-encoding" }),
            .supports_ranges = !world.oneIn(4),
            .has_digest = world.oneIn(5),
            .change_period = pick(u32, &.{ 0, 0, 20, 3 }),
        };
    }

    fn choose(
        comptime field: []const u8,
        choices: []const @FieldType(Properties, field),
    ) @FieldType(Properties, field) {
        return choices[world.below(choices.len)];
    }
};

pub const Resource = struct {
    number: u64,
    path: []const u8,
    properties: Properties,
    /// The version that the origins have.
    version: u64 = 0,
    /// All versions before this one have been purged.
    unpurged_version: u64 = 0,
    request_count: u64 = 0,
    /// Whether an origin has sent a Date that is decades old.
    has_had_old_date: bool = false,
    /// Whether there has been no response and no purge, and the plain requests until then.
    is_cold: bool = true,
    cold_fetch_count: u32 = 0,

    pub fn get(number: u64) *Resource {
        while (resources.items.len <= number) {
            world.must(resources.append(world.allocator, create(resources.items.len)));
        }
        return resources.items[number];
    }

    /// Return one of the resources that are popular after this many requests.
    pub fn pickPopular(request_count: u64) *Resource {
        const scenario = &world.scenario;
        return get(request_count / scenario.turnover_count + world.below(scenario.popular_count));
    }

    /// Return the resource that a request line or a cache key names.
    pub fn find(text: []const u8) ?*Resource {
        if (world.isFuzzing()) return findFuzzed(text);
        _, const rest = std.mem.cut(u8, text, "/item-") orelse return null;
        return resources.items[http1.parseNumbers(1, rest)[0]];
    }

    /// Any text names a resource, because a fuzzer may have damaged the path.
    fn findFuzzed(text: []const u8) *Resource {
        _, const rest = std.mem.cut(u8, text, "/item-") orelse return get(0);
        return get(if (rest.len > 0) (rest[0] -% '0') % fuzzed_count else 0);
    }

    fn create(number: u64) *Resource {
        var properties = Properties.draw();
        inline for (@typeInfo(Properties).@"struct".field_names) |name| {
            if (!world.oneIn(world.scenario.atypical_property)) {
                @field(properties, name) = @field(typical, name);
            }
        }
        const parts = .{ properties.directory, number, properties.extension };
        const path = world.must(std.fmt.allocPrint(world.allocator, "/{s}/item-{d}.{t}", parts));
        const self = world.must(world.allocator.create(Resource));
        self.* = .{ .number = number, .path = path, .properties = properties };
        return self;
    }

    pub fn isPrivate(self: *const Resource) bool {
        return self.hasDirective("private");
    }

    pub fn hasDirective(self: *const Resource, name: []const u8) bool {
        return std.mem.indexOf(u8, self.properties.cache_control, name) != null;
    }

    pub fn mediaType(self: *const Resource) []const u8 {
        return switch (self.properties.extension) {
            .html => "text/html",
            .mp4 => "video/mp4",
            .png => "image/png",
            .events => "text/event-stream",
        };
    }

    /// Return the current representation for a request.
    pub fn select(self: *const Resource, language: u64, request_id: u64) Representation {
        return .{
            .resource = self.number,
            .version = self.version,
            .language = if (self.properties.vary == .@"accept-language") language else 0,
            .request_id = if (self.isPrivate()) request_id else 0,
        };
    }
};

pub const Representation = extern struct {
    resource: u64,
    version: u64,
    language: u64,
    /// The only request that may get a private response, or 0.
    request_id: u64,

    pub fn parse(name: []const u8) Representation {
        return std.mem.bytesToValue(Representation, std.mem.asBytes(&http1.parseNumbers(4, name)));
    }

    pub fn format(self: Representation, out: *std.Io.Writer) std.Io.Writer.Error!void {
        const numbers = .{ self.resource, self.version, self.language, self.request_id };
        try out.print("{d}-{d}-{d}-{d}", numbers);
    }

    pub fn body(self: Representation) []const u8 {
        const properties = &Resource.get(self.resource).properties;
        // Without a strong validator, only the length can tell a cache that ranges do not match.
        const growth = if (properties.validator == .strong) 0 else self.version;
        const seed = std.hash.Wyhash.hash(0, std.mem.asBytes(&self));
        return bytesOf(seed, properties.size_bytes + growth);
    }
};

/// Return the start and the end of a range such as `5-9`, `5-` or `-5`, or null if a body of
/// `total` bytes does not satisfy it (RFC 9110 section 14.1.2).
pub fn resolveRange(range: []const u8, total: u64) ?[2]u64 {
    const first, const last = std.mem.cutScalar(u8, range, '-').?;
    const number = http1.parseNumbers;
    const start = if (first.len == 0) total -| number(1, last)[0] else number(1, first)[0];
    const end = if (first.len == 0 or last.len == 0) total else @min(total, number(1, last)[0] + 1);
    return if (start < end) .{ start, end } else null;
}

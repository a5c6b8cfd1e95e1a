//! What happens to the nodes besides client requests: purges, reloads and prefetches.

const std = @import("std");
const sys = @import("../src/sys.zig");
const purge_module = @import("../src/slab/purge/purge.zig");
const purge_by_key = @import("../src/slab/purge/purge_by_key.zig");
const content = @import("content.zig");
const python = @import("python.zig");
const node = @import("node.zig");
const request = @import("request.zig");
const world = @import("world.zig");
const encoding = @import("../src/encoding.zig");
const engine_functions = @import("../src/interface/engine_functions.zig");
const fetch_background = @import("../src/fetch/background.zig");
const Selectors = @import("../src/slab/purge/purge_history.zig").Selectors;
const Resource = content.Resource;
const must = world.must;

/// Performs one random action when it is woken.
pub var task = world.Task{ .run = act };
var purge = Purge{};

fn act(_: *world.Task) void {
    const resource = Resource.pickPopular(request.count);
    switch (world.below(8)) {
        0 => reload(),
        1, 2, 3 => prefetch(resource),
        else => purge.begin(resource),
    }
}

pub fn reload() void {
    const index = world.below(python.configurations.len);
    world.trace("configuration {d} is loaded", .{index});
    world.count("reloads", 1);
    for (node.all) |*each| each.python.reload(python.configurations[index]);
}

/// Purge the resource of a cache key, with no other task running between the phases.
pub fn purgeAtOnce(key: []const u8) void {
    purge.begin(Resource.find(key) orelse return);
    while (purge.phase != .done) purge.advance();
}

fn writeKey(resource: *const Resource, buffer: []u8) []const u8 {
    return must(std.fmt.bufPrint(buffer, "http://" ++ content.host ++ "{s}", .{resource.path}));
}

fn prefetch(resource: *const Resource) void {
    var buffers: [2][128]u8 = undefined;
    const key = writeKey(resource, &buffers[0]);
    const format = "GET {s} HTTP/1.1\r\nhost: " ++ content.host ++ "\r\n\r\n";
    const head = must(std.fmt.bufPrint(&buffers[1], format, .{resource.path}));
    const kind = world.pick(
        @FieldType(fetch_background.Arguments, "kind"),
        &.{ .fill, .prefetch, .refresh_ahead, .peer_copy, .check, .download },
    );
    world.trace("background fetch ({t}) of {s}", .{ kind, key });
    world.count("prefetches", 1);
    const target = &node.pick().python;
    target.background_count += 1;
    var buffer: [512]u8 = undefined;
    const fetch = encoding.encodeInto(&buffer, fetch_background.Arguments{
        .kind = kind,
        .scheme = .http,
        .key = key,
        .head = head,
        .skipped_tags = 0,
        .is_published = false,
    });
    const id = 1 + request.count;
    std.debug.assert(engine_functions.start_background(target.engine, id, .{ .bytes = fetch }));
}

/// A change at the origins and its purge, in the phases that Python goes through.
const Purge = struct {
    task: world.Task = .of(Purge, advance),
    phase: enum { recorded, enforced, done } = .done,
    /// The position in the cluster's purge log.
    position: u64 = 0,
    resource: *Resource = undefined,
    new_version: u64 = 0,
    selector: Selector = .keys,
    is_soft: bool = false,
    text: []const u8 = "",
    buffer: [128]u8 = undefined,
    /// The rule of each node.
    rules: [2]purge_module.Rule = undefined,

    const Selector = enum { keys, prefixes, tags };

    /// Record the purge, unless another one is in progress.
    fn begin(self: *Purge, resource: *Resource) void {
        if (self.phase != .done) return;
        resource.version += @intFromBool(!world.oneIn(4));
        self.resource, self.new_version = .{ resource, resource.version };
        self.selector, self.is_soft = .{ world.pickTag(Selector), world.oneIn(5) };
        const key = writeKey(resource, &self.buffer);
        self.text = if (self.selector == .tags) std.fs.path.basename(key) else key;
        self.position += 1;
        var selectors = Selectors{};
        switch (self.selector) {
            inline else => |tag| @field(selectors, @tagName(tag)) = (&self.text)[0..1],
        }
        for (node.all, self.rules[0..node.all.len]) |*each, *rule| {
            engine_functions.set_known_position(each.engine, self.position);
            _ = engine_functions.begin_purge(each.engine, selectors);
            rule.* = std.mem.zeroes(purge_module.Rule);
            rule.length = @intCast(self.text.len);
            (if (self.is_soft) &rule.soft else &rule.hard).* = each.engine.slab.generation.raw;
        }
        world.count("purges", 1);
        self.enter(.recorded);
    }

    fn advance(self: *Purge) void {
        switch (self.phase) {
            .recorded => {
                for (node.all) |*each| {
                    var report = purge_module.Report{};
                    if (self.selector == .keys) {
                        purge_by_key.apply(each.engine.slab, &self.rulesOf(each), false, &report);
                    } else {
                        must(purge_module.enforce(each.engine.slab, &self.rulesOf(each)));
                    }
                    engine_functions.set_pending_purges(each.engine, null);
                    engine_functions.set_applied_position(each.engine, self.position);
                }
                if (!self.is_soft) self.resource.unpurged_version = self.new_version;
                self.enter(if (self.selector == .keys) .done else .enforced);
            },
            .enforced => {
                for (node.all) |*each| {
                    var report = purge_module.Report{ .sample = &.{} };
                    purge_module.sweep(each.engine.slab, &self.rulesOf(each), false, &report);
                    must(purge_module.enforce(each.engine.slab, &.{}));
                }
                self.enter(.done);
            },
            .done => {},
        }
    }

    fn enter(self: *Purge, phase: @FieldType(Purge, "phase")) void {
        const details = .{ self.selector, self.text, self.new_version, phase };
        world.trace("purge by {t} of {s} before version {d} is {t}", details);
        self.phase = phase;
        self.resource.is_cold = false;
        if (phase != .done) self.task.pause(world.below(20 * world.scenario.latency_us));
    }

    fn rulesOf(self: *const Purge, target: *const node.Node) purge_module.Rules {
        var rules = purge_module.Rules{
            .text = self.text,
            .wall_s = @intCast(sys.wallMicroseconds() / world.second),
        };
        const own = self.rules[target.id - 1 ..][0..1];
        switch (self.selector) {
            inline else => |list| @field(rules, @tagName(list)) = own,
        }
        return rules;
    }
};

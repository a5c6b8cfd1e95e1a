//! Limits a TTL rule with `published_only`, as the recipes have, to what a site publishes.
//!
//! Without caching headers, a public page looks like a private link, or like an action such as
//! `/vote?choice=3`. reducing.zig keeps a visitor's headers out of a shared response. This file
//! adds three conditions:
//!
//! 1. **The URL is published.** It is the front page, is in the sitemap, or is linked from a cached
//!    page in a way that a polite crawler would follow. The site then expects anyone to request it.
//! 2. **The form fields are constant.** Before a page with new fields is stored, it is requested a
//!    second time, under another pseudonym. A field that differs, such as a draft's ID, makes the
//!    page personal.
//! 3. **Consent cookies do not change the page.** A visitor who has any gets the origin's own
//!    response, until that has equaled the shared copy; see proxy/audience_check.zig.

const std = @import("std");
const audience_check = @import("../../proxy/audience_check.zig");
const body_disk_reads = @import("../../slab/body_disk_reads.zig");
const cache_entry = @import("../storing/cache_entry.zig");
const content_type = @import("../../http/caching/content_type.zig");
const decoder = @import("../../compression/decoder.zig");
const implicit_vary = @import("../../rules/implicit_vary.zig");
const page_content = @import("../../rules/origin/page_content.zig");
const published_urls = @import("../../shared/publishing/published_urls.zig");
const upstream_fetch = @import("../../upstream/fetch.zig");
const Coding = @import("../../compression/encoder.zig").Coding;
const Input = @import("../state/input.zig").Input;
const Lines = @import("../../http/response_parser.zig").Lines;
const Miss = @import("../miss.zig").Miss;
const Object = @import("../../arena/object_layout.zig").Object;
const Scratch = @import("../../http/scratch.zig").Scratch;

/// A page is read as a whole, so one that is larger than this, or whose body takes longer, is not
/// shared. Reading this much takes about 10 ms.
const page_bytes_max = 4 << 20;
const page_ms_max = 10_000;

// ---------------------------------------------------------------- published URLs

/// Return the path and the query of a request's cache key.
pub fn targetOf(input: *const Input) []const u8 {
    const url = std.mem.trimEnd(u8, input.primaryKey(), implicit_vary.key_suffix);
    const authority_start = (std.mem.indexOf(u8, url, "://") orelse return url) + "://".len;
    return url[std.mem.indexOfScalarPos(u8, url, authority_start, '/') orelse url.len ..];
}

/// Whether the site's sitemap lists the request's URL.
pub fn isListed(input: *const Input) bool {
    const hash = published_urls.hashTarget(targetOf(input)) orelse return false;
    return input.loop().shared.published_urls.isListed(input.owner(), hash);
}

/// Whether the site has published the URL of a miss.
pub fn isPublished(miss: *const Miss, scratch: *Scratch) Scratch.Error!bool {
    return isUrlPublished(&miss.input, try hasSharedCopy(miss, scratch));
}

/// The links are lost at a restart, but `was_shared` shows that there has been one.
fn isUrlPublished(input: *const Input, was_shared: bool) bool {
    const urls, const site_id = .{ &input.loop().shared.published_urls, input.owner() };
    const target = targetOf(input);
    if (std.mem.eql(u8, target, "/") or input.is_published) return true;
    const hash = published_urls.hashTarget(target) orelse return false;
    if (urls.isListed(site_id, hash) or urls.has(site_id, .node, hash)) return true;
    if (!was_shared and !urls.has(site_id, .link, hash)) return false;
    // Only the background checks read robots.txt.
    return urls.isAllowed(site_id, target) orelse
        (was_shared or !input.snapshot.settings.has_checks);
}

/// If the background checks or a peer have stated that a request's URL is published, remember that
/// for the requests of this node's own clients.
pub fn recordStatement(input: *const Input) void {
    if (!input.is_published) return;
    const hash = published_urls.hashTarget(targetOf(input)) orelse return;
    input.loop().shared.published_urls.add(input.owner(), .node, hash);
}

fn hasSharedCopy(miss: *const Miss, scratch: *Scratch) Scratch.Error!bool {
    const meta = try cache_entry.readMetadata(scratch, miss.cache.stale orelse return false);
    return meta.is_shared_by_rule and
        std.mem.eql(u8, meta.rules_digest, miss.input.snapshot.settings.rules_digest);
}

/// Publish the links of a page that has just been stored or revalidated, or the target of such a
/// redirect. An origin may redirect any URL, for example to add a slash, so that must be published.
pub fn recordLinks(input: *const Input, object: *Object) void {
    if (!input.snapshot.site.origin.shares_published) return;
    if (object.expires() <= object.born() or input.request.message.isPersonal()) return;
    if (Lines.find(object.headers(), "location")) |location| {
        if (!isUrlPublished(input, false)) return;
        var links = page_content.Links.init(input.primaryKey(), "");
        return addLink(input, hashLink(input, links.resolve(location.value) orelse return));
    }
    if (object.status() != 200 or !isPage(object.headers())) return;
    var lines = Lines{ .rest = object.headers() };
    while (lines.next()) |line| {
        if (line.is("x-robots-tag") and page_content.forbidsFollowing(line.value)) return;
    }
    const page = Page.ofObject(input, object) orelse return;
    defer page.deinit();
    var links = page_content.Links.init(input.primaryKey(), page.text);
    var hashes: [page_content.links_max]?u64 = undefined;
    var count: usize = 0;
    while (links.next()) |target| : (count += 1) hashes[count] = hashLink(input, target);
    if (links.is_forbidden) return;
    for (hashes[0..count]) |hash| addLink(input, hash);
}

fn hashLink(input: *const Input, target: []const u8) ?u64 {
    var buffer: [page_content.url_bytes_max]u8 = undefined;
    var out = std.Io.Writer.fixed(&buffer);
    input.snapshot.site.key.writeTarget(target, &out) catch return null;
    return published_urls.hashTarget(out.buffered());
}

fn addLink(input: *const Input, hash: ?u64) void {
    input.loop().shared.published_urls.add(input.owner(), .link, hash orelse return);
}

// ---------------------------------------------------------------- form fields

pub const Fields = enum {
    constant,
    /// The page has fields that are new on its site. Only a second rendering shows what they are.
    unknown,
    /// A field differs between two renderings.
    personal,
    /// The page is too large or too slow, or has an unknown content coding.
    unreadable,
};

/// Whether a response may have links and forms.
pub fn isPage(header_lines: []const u8) bool {
    const media_type = Lines.find(header_lines, "content-type") orelse return false;
    return content_type.mayBePage(media_type.value);
}

/// Buffer the origin's whole page. Returns true if the miss must wait for more of it.
pub fn awaitsPage(miss: *Miss) bool {
    const fetch = miss.fetch.?;
    if (fetch.phase == .done or fetch.phase == .failed) return false;
    if (miss.reduction.request.has_awaited_page) return false;
    const is_under_pressure = miss.loop().shared.buffer_budget.isUnderPressure();
    const bytes_max: u32 = if (is_under_pressure) upstream_fetch.window_bytes else page_bytes_max;
    if ((fetch.reading.head.content_length orelse 0) > bytes_max) return false;
    miss.reduction.request.has_awaited_page = true;
    if (miss.stage != .buffering) miss.enter(.buffering);
    fetch.window = bytes_max + 1;
    fetch.setAlarm(page_ms_max);
    fetch.wake();
    return true;
}

/// Record the form fields of the origin's page, and compare them with those of earlier renderings.
pub fn recordFields(miss: *Miss) Fields {
    const input = &miss.input;
    const page = Page.ofResponse(miss) orelse return .unreadable;
    defer page.deinit();
    const ignored = input.snapshot.site.origin.ignored_fields;
    const hash = page_content.hashFields(page.text, ignored) orelse return .constant;
    const comparisons = &input.loop().shared.page_comparisons;
    if (comparisons.areFieldsConstant(input.owner(), hash)) return .constant;
    const first = miss.reduction.first_fields orelse {
        miss.reduction.first_fields = hash;
        return .unknown;
    };
    if (first != hash) return .personal;
    comparisons.addConstantFields(input.owner(), hash);
    return .constant;
}

// ---------------------------------------------------------------- consent cookies

/// Whether a client waits for what may be a page, and has consent cookies that could change it.
pub fn needsOwnPage(miss: *const Miss) bool {
    if (miss.input.snapshot.request.consent == 0 or miss.input.isAnonymous()) return false;
    if (miss.slices.transfer != null) return false;
    const stale = miss.cache.stale orelse return !content_type.hasFileName(miss.input.primaryKey());
    return audience_check.mayAskForConsent(stale);
}

/// Whether a client's consent cookies might change a cached page. The first call for a copy reads
/// it, and remembers its hash.
pub fn mayDependOnConsent(input: *const Input, object: *Object) bool {
    const loop, const request = .{ input.loop(), &input.snapshot.request };
    if (input.isAnonymous() or audience_check.fitsConsent(loop, request, object)) return false;
    const comparisons = &loop.shared.page_comparisons;
    if (comparisons.findPageHash(object) != null) return true;
    const page = Page.ofObject(input, object) orelse return true;
    defer page.deinit();
    comparisons.setPageHash(object, page.hash(input, object.headers()));
    return !audience_check.fitsConsent(loop, request, object);
}

/// Remember which page the origin has sent to a client with consent cookies.
pub fn recordOwnPage(miss: *const Miss) void {
    const input = &miss.input;
    const page = Page.ofResponse(miss) orelse return;
    defer page.deinit();
    const url, const consent = .{ input.primaryKey(), input.snapshot.request.consent };
    const hash = page.hash(input, miss.fetch.?.reading.head.lines);
    audience_check.recordRendering(input.loop(), input.owner(), url, consent, hash);
}

// ---------------------------------------------------------------- reading pages

/// The decoded text of a page.
const Page = struct {
    text: []const u8,
    allocator: std.mem.Allocator,
    owned: []u8 = &.{},

    fn ofResponse(miss: *const Miss) ?Page {
        const fetch = miss.fetch.?;
        // A range of a page would be cached in slices, of which the others are never read.
        if (fetch.phase != .done or miss.slices.layout != null) return null;
        return decode(&miss.input, fetch.reading.head.lines, fetch.reading.body.items);
    }

    /// Returns null if the body is not in memory.
    fn ofObject(input: *const Input, object: *Object) ?Page {
        if (object.filled() > page_bytes_max) return null;
        const allocator = input.loop().memory.allocator();
        const body = body_disk_reads.copyBody(input.loop().slab, object, allocator) orelse {
            return null;
        };
        if (Lines.find(object.headers(), "content-encoding") == null) {
            return .{ .text = body, .allocator = allocator, .owned = body };
        }
        defer allocator.free(body);
        return decode(input, object.headers(), body);
    }

    fn decode(input: *const Input, header_lines: []const u8, body: []const u8) ?Page {
        if (body.len > page_bytes_max) return null;
        const allocator = input.loop().memory.allocator();
        const name = Lines.find(header_lines, "content-encoding") orelse {
            return .{ .text = body, .allocator = allocator };
        };
        const coding = std.meta.stringToEnum(Coding, name.value) orelse return null;
        // Most pages fit the first size, which the allocator does not have to map.
        for ([_]usize{ @min(page_bytes_max, 16 * body.len + 1), page_bytes_max }) |size| {
            // Unlike `alloc`, this does not touch the pages that the decoder leaves unused.
            const buffer = (allocator.rawAlloc(size, .@"1", 0) orelse return null)[0..size];
            if (decoder.decode(coding, body, buffer)) |text| {
                return .{ .text = text, .allocator = allocator, .owned = buffer };
            }
            allocator.rawFree(buffer, .@"1", 0);
        }
        return null;
    }

    fn deinit(self: Page) void {
        if (self.owned.len > 0) self.allocator.rawFree(self.owned, .@"1", 0);
    }

    /// The result covers the page's policy, which may allow embeds only after a consent.
    fn hash(self: Page, input: *const Input, header_lines: []const u8) u32 {
        const content = page_content.hashPage(self.text, input.snapshot.site.origin.ignored_fields);
        const policy = Lines.find(header_lines, "content-security-policy");
        return @truncate(std.hash.Wyhash.hash(content, if (policy) |line| line.value else ""));
    }
};

//! Keeps serving a file that the origin has removed, while cached pages may still refer to it.
//!
//! A deployment deletes the old bundle, but background checks let the old pages be served until
//! they have found the change. If the revalidation of a cached stylesheet, script, font or image
//! shows that it is gone, the client therefore gets the cached copy. The site's watcher is notified
//! and outdates all pages. Shortly after that, the origin's response takes effect, so a file that
//! was deleted on purpose disappears too. shared/checked_pages.zig keeps these times.
//!
//! Each request for such a file still goes to the origin, and a purge removes it at once.

const content_type = @import("../http/caching/content_type.zig");
const http_headers = @import("../http/headers.zig");
const object_layout = @import("../arena/object_layout.zig");
const sharing = @import("../http/caching/sharing.zig");
const background = @import("background.zig");
const cache_entry = @import("storing/cache_entry.zig");
const client_response = @import("client_response.zig");
const python = @import("messages/python.zig");
const report = @import("report.zig");
const Error = @import("state/error.zig").Error;
const Lines = @import("../http/response_parser.zig").Lines;
const Miss = @import("miss.zig").Miss;
const Object = object_layout.Object;
const Scratch = @import("../http/scratch.zig").Scratch;

const media_types = [_][]const u8{ "image/", "audio/", "video/" };

/// If the origin's response shows that the cached file is gone, but pages may still need it, serve
/// the cached copy and finish the miss. Returns false if the response must be handled as usual.
pub fn tryKeep(miss: *Miss, scratch: *Scratch) Error!bool {
    const stale = miss.cache.stale orelse return false;
    const input, const loop = .{ &miss.input, miss.loop() };
    const head = &miss.fetch.?.reading.head;
    if (!input.snapshot.settings.has_checks or miss.stage != .fetching) return false;
    const is_expired = loop.wall_s >= stale.expires();
    // S3 refuses the request for a missing object, and some sites redirect it. Such a file may be
    // private instead, so it is kept only for as long as the origin had allowed.
    const is_denied = head.status == 403 or (head.status / 100 == 3 and head.status != 304);
    const is_removed = if (is_denied) !is_expired else showsRemoval(head.status, head.lines);
    if (!is_removed or !isKeptFile(stale)) return false;
    // The response may be only for this client, who does not get the cached pages either.
    if (input.request.message.isPersonal() or input.request.unkeyed.len > 0) return false;
    if (loop.slab.needsRevalidation(stale)) return false; // It may have been purged.

    const meta = try cache_entry.readMetadata(scratch, stale);
    const has_origin_ttl = meta.is_explicit and !sharing.isSetByRule(meta.freshness_source);
    const use = loop.shared.checked_pages.recordRemoval(.{
        .copy = .of(stale),
        .identity = stale.hash +% stale.born(),
        .is_media = http_headers.startsWithAny(findMediaType(stale.headers()), &media_types),
        .is_denied = is_denied,
        .ended_ttl_s = if (is_expired and has_origin_ttl) stale.expires() -| stale.born() else null,
    }, loop.now());
    if (use == .unused) return false;
    if (use == .newly_used) python.notify(input, .immediate, .file_removed);
    // RFC 9111 section 4.2.4. The pages become outdated nevertheless.
    if (is_expired and !meta.may_serve_stale) return false;

    if (input.is_background) {
        background.reject(miss, .background_fetch_rejected);
        return true;
    }
    report.recordFailure(miss, .file_removed, head.status);
    miss.releaseLock(.fetch_separately);
    try client_response.sendCached(miss, scratch, stale, .{
        .outcome = .STALE,
        .reason = .file_removed,
    });
    return true;
}

/// Whether a response to the request for a file says that the file does not exist. A single-page
/// application responds to any unknown path with its page.
fn showsRemoval(status: u16, header_lines: []const u8) bool {
    if (status == 200) return content_type.isHtml(findMediaType(header_lines));
    return status == 404 or status == 410;
}

/// Whether an object is a complete file of a type that pages load, and has not been purged.
fn isKeptFile(object: *const Object) bool {
    const excluded = object_layout.flag_no_direct_hit | object_layout.flag_soft_purged;
    return object.status() == 200 and object.flags() & excluded == 0 and object.isIndexed() and
        sharing.isStaticType(findMediaType(object.headers()));
}

fn findMediaType(header_lines: []const u8) []const u8 {
    return (Lines.find(header_lines, "content-type") orelse return "").value;
}

//! Names the main images of a page's likely next pages in `Link` headers, and recognizes the
//! requests that those headers cause.
//!
//! A browser's preload looks like any other request for an image. The header therefore names
//! `/.well-known/neurocache/image/TARGET` instead of `/TARGET`. The node can delay or decline that
//! request without affecting a page that shows the same image. Otherwise it redirects the browser
//! to the image itself (fetch/drivers/image_redirect.zig), which the next page finds in the HTTP
//! cache.
//!
//! neuro/features/learning/actions/main_images.py publishes the headers of each page. Before a
//! header is sent, everything that it was derived from is looked up, so a purge need not change it.
//!
//! Source: HTML Standard section 4.6.8.20 (preload); RFC 8288.

const std = @import("std");
const encoding = @import("../../encoding.zig");
const browser_prefetch = @import("browser_prefetch.zig");
const Exchange = @import("../exchange.zig").Exchange;
const LoopContext = @import("../event_loop_context.zig").LoopContext;
const Object = @import("../../arena/object_layout.zig").Object;
const Reference = browser_prefetch.Reference;
const Request = @import("../../http/request_semantics.zig").Request;
const Site = @import("../../rules/site_table.zig").Site;
const SiteFlag = @import("../../rules/site_table.zig").Flag;
const Writer = @import("../head_writer.zig").Writer;

pub const path = "/.well-known/neurocache/image";
/// Working memory for a copy of a page's `ImageList`, and for its decoded form.
const list_bytes_max = 16384;

/// The `Link` headers that the engine adds to one cached page, so that browsers preload the main
/// images of the likely next pages.
pub const ImageList = struct {
    /// A checksum of the body of the page that gets the headers. If that page changes, the headers
    /// are outdated, because it may have other links.
    digest: u64,
    /// Whether the likely next pages may be served stale, so that their images are worth preloading
    /// even after the pages have expired.
    may_be_stale: bool,
    links: []const Link,
};

/// A `Link` header that preloads the main image of a likely next page, with the cached page and
/// image files that it was derived from. The engine sends it only while those are unchanged.
const Link = struct {
    page: Reference,
    /// A checksum of that page's body. A page that has changed may have another main image.
    digest: u64,
    images: []const Reference,
    value: []const u8,
};

/// Set `request.image_preload`. A request with the prefix gets the target of its image, so that the
/// site's rules and its cache key apply as they would to the image. The prefix counts on all sites,
/// because a page that was sent before a reload may still name it.
pub fn classify(
    loop: *const LoopContext,
    exchange: *const Exchange,
    request: *Request,
    site: *const Site,
) void {
    if (request.method != .get or request.is_object_api or exchange.peer.is_node) return;
    // The redirect to the encoded URL must keep the prefix.
    if (!request.head.is_encoded) return;
    if (std.mem.startsWith(u8, request.target, path ++ "/")) {
        request.target = request.target[path.len..];
        request.image_preload = .prefixed;
    } else if (site.flags & SiteFlag.speculation_rules != 0 and
        request.hasDestination("image") and
        loop.shared.learned.redirected_preloads.remove(hashRequest(exchange, request)))
    {
        request.image_preload = .redirected;
    }
}

/// Make `classify` recognize the request with which the client follows a redirect to its image.
pub fn expectRequest(
    loop: *const LoopContext,
    exchange: *const Exchange,
    request: *const Request,
) void {
    loop.shared.learned.redirected_preloads.add(hashRequest(exchange, request));
}

fn hashRequest(exchange: *const Exchange, request: *const Request) u64 {
    return std.hash.Wyhash.hash(exchange.client.hash, request.target) | 1;
}

/// Write the `Link` headers of a cached page that are still correct, as long as the head stays
/// within `bytes_max`.
pub fn writeLinks(loop: *const LoopContext, page: *Object, head: *Writer, bytes_max: usize) void {
    if (page.state() != .live) return;
    var buffer: [list_bytes_max]u8 = undefined;
    var fixed = std.heap.FixedBufferAllocator.init(&buffer);
    const memory = fixed.allocator();
    const content = loop.shared.learned.image_lists.use(page.hash, loop.now_ms, memory) catch null;
    const list = encoding.decode(ImageList, content orelse return, memory) catch return;
    if (list.digest != browser_prefetch.digestOf(page)) return;
    for (list.links) |*link| {
        if (head.length + "Link: \r\n".len + link.value.len > bytes_max) continue;
        if (!isCurrent(loop, link, list.may_be_stale)) continue;
        head.text("Link: ");
        head.text(link.value);
        head.text("\r\n");
    }
}

/// Whether a link's page is public and unchanged, and all of its images are public.
fn isCurrent(loop: *const LoopContext, link: *const Link, may_be_stale: bool) bool {
    const page = browser_prefetch.findPage(loop, link.page, may_be_stale) orelse return false;
    if (browser_prefetch.digestOf(page) != link.digest) return false;
    for (link.images) |reference| {
        const image = browser_prefetch.findPublic(loop, reference, false) orelse return false;
        if (!browser_prefetch.isWhole(image, "image/")) return false;
    }
    return true;
}

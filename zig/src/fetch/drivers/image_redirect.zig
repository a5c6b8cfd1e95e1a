//! Responds to a browser's request to preload an image of the page that its user will probably open
//! next. proxy/prediction/image_preloads.zig causes these requests with `Link` headers.
//!
//! After a delay, the browser is redirected to the image's real URL. That requires that the image
//! is cached, and fits into the visitor's allowance for preloaded bytes. Any other request is
//! declined. None reaches an origin.

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const browser_prefetch = @import("../../proxy/prediction/browser_prefetch.zig");
const image_preloads = @import("../../proxy/prediction/image_preloads.zig");
const request_logging = @import("../../proxy/request_logging.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const python = @import("../messages/python.zig");
const failure = @import("../failure.zig");
const lookup = @import("../lookup.zig");
const origin_request = @import("../origin_request.zig");
const Error = @import("../state/error.zig").Error;
const Exchange = @import("../../proxy/exchange.zig").Exchange;
const Input = @import("../state/input.zig").Input;
const Miss = @import("../miss.zig").Miss;
const PrefetchBudgets = @import("../../shared/learned_values.zig").PrefetchBudgets;
const Scratch = @import("../../http/scratch.zig").Scratch;
const SiteFlag = @import("../../rules/site_table.zig").Flag;

pub const status = 307;
/// How long the node holds a browser's request to preload an image of the next page, before it
/// redirects the request to that image. The current page can thus load its own files first. On a
/// slow link, the redirect arrives even later, because it queues behind those files on the
/// connection.
const delay_ms = 1_500;
/// The delays of image preload requests end at multiples of this interval, so that a busy thread
/// wakes up once for many of them.
const delay_step_ms = 125;
/// A browser may preload a cached image only if this much of its TTL is left, so that it is still
/// fresh when the browser has followed the redirect to it.
const remaining_ttl_s_min = 10;
/// The largest image that a browser may preload. Each visitor has an allowance of bytes for
/// preloads that may go unused, and one image must not take all of it.
const image_bytes_max = PrefetchBudgets.budget_bytes / 2;

/// Respond to a browser's request to preload an image. The request is held for `delay_ms`, and then
/// redirected to the image's real URL. It is declined if the image is not cached, or if the visitor
/// has wasted too many preloaded bytes. This runs again when the delay has ended.
pub fn serve(miss: *Miss, scratch: *Scratch) Error!void {
    const exchange = miss.client() orelse return miss.finish();
    const input = &miss.input;
    // A visitor does not wait for this response.
    exchange.account.timed_as = .nothing;
    const size_bytes = try findSize(input, scratch) orelse
        return failure.reject(miss, scratch, .prefetch_declined);
    const visitor = browser_prefetch.identifyVisitor(exchange);
    const budgets = &miss.loop().shared.learned.prefetch_budgets;
    if (size_bytes > budgets.findLeftBytes(visitor, miss.loop().wall_s)) {
        return failure.reject(miss, scratch, .prefetch_declined);
    }
    if (miss.stage.routing.has_delayed) return redirect(miss, exchange, scratch, size_bytes);
    if (!python.admit(input, &message_budgets.image_preloads)) {
        return failure.reject(miss, scratch, .prefetch_declined);
    }
    miss.stage.routing.has_delayed = true;
    const now_ms = miss.loop().now_ms;
    miss.setTimer(std.mem.alignForwardAnyAlign(u64, now_ms + delay_ms, delay_step_ms) - now_ms);
}

/// Return the size in bytes of the cached image that a browser wants to preload. Returns null if
/// the preload must be declined, for example because the image is not cached, is too large, or
/// expires soon.
pub fn findSize(input: *Input, scratch: *Scratch) Scratch.Error!?u64 {
    const loop = input.loop();
    const request = &input.snapshot.request;
    if (input.snapshot.site.flags & SiteFlag.speculation_rules == 0) return null;
    if (!browser_prefetch.mayLoadAhead(request, input.snapshot.site)) return null;
    // A prerendered page is not displayed yet, so it is too early to predict its successor.
    if (request.has(.purpose) or loop.isSaturated()) return null;
    if (input.snapshot.decision.needs_authorization or !isLocalPath(request.target)) return null;
    try origin_request.prepare(input, scratch);
    if (lookup.findBypassReason(input) != null) return null;
    const found, const plan = try lookup.findAndDecide(input, scratch);
    const image = found.object orelse return null;
    if (plan.action != .serve_fresh or !browser_prefetch.isWhole(image, "image/")) return null;
    if (image.expires() < loop.wall_s + remaining_ttl_s_min) return null;
    return if (image.bodyLength() <= image_bytes_max) image.bodyLength() else null;
}

/// Whether a request target is safe as the Location of a redirect, because a browser would resolve
/// it on the same host. `//example.org/a`, for example, is not (RFC 3986 section 4.2).
fn isLocalPath(target: []const u8) bool {
    return !std.mem.startsWith(u8, target, "//") and !std.mem.startsWith(u8, target, "/\\");
}

fn redirect(miss: *Miss, exchange: *Exchange, scratch: *Scratch, size_bytes: u64) Error!void {
    const request = &miss.input.snapshot.request;
    image_preloads.expectRequest(miss.loop(), exchange, request);
    request_logging.markOwnResponse(exchange);
    // From this record, Python deducts the image's size from the visitor's allowance for preloads;
    // see NC_ACCESS_SPECULATIVE.
    const access = &exchange.account.access;
    access.hash[1] = size_bytes;
    access.client_hash = browser_prefetch.identifyVisitor(exchange);
    access.flags = abi_types.AccessFlag.speculative;
    try failure.send(miss, scratch, .{
        .status = status,
        .reason = .image_preload,
        .text = "",
        .is_verbatim = true,
        .lines = try scratch.concat(&.{ "Location: ", request.target, "\r\n" }),
    });
}

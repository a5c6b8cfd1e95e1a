//! Notifies Python of the requests that suggest that a site has changed (neuro/features/freshness).
//!
//! Such a notification is a *hint*: it makes the background checks, which poll the origin for
//! changed pages, start sooner. For example, an editor who saves a post sends a POST with a session
//! cookie. Only requests with a session or credentials count. No response waits for a notification,
//! and none removes a cached response, so a forged one costs only a few background requests. There
//! are two topics:
//!
//! - `hint`, without a payload: the origin has received an unsafe request, or has redirected a GET.
//!   The result of an unsafe request does not matter, because an origin can store an edit and then
//!   fail. All sites send it, because a headless CMS is another site than the one that it changes.
//! - `opened`, with the client's hash: a logged-in user has opened a page of a site with checks.
//!   The cache key in the message is the one that an anonymous visitor has for that page.
//!
//! Two more topics concern anonymous visitors, and are no hints; see `notifyFirstView` and
//! `notifyHover`.

const std = @import("std");
const browser_prefetch = @import("../../proxy/prediction/browser_prefetch.zig");
const classification = @import("../../http/classification.zig");
const content_type = @import("../../http/caching/content_type.zig");
const python = @import("../messages/python.zig");
const implicit_vary = @import("../../rules/implicit_vary.zig");
const message_budgets = @import("../messages/message_budgets.zig");
const prefetch_training_flags = @import("../../proxy/prediction/prefetch_training_flags.zig");
const topics = @import("../messages/topics.zig");
const Address = @import("../../net/remote_address.zig").Address;
const Input = @import("../state/input.zig").Input;
const Lines = @import("../../http/response_parser.zig").Lines;
const Request = @import("../../http/request_semantics.zig").Request;
const SiteFlag = @import("../../rules/site_table.zig").Flag;

/// Notify Python if a response from an origin or a peer suggests that a logged-in user has edited
/// the site, or shows that such a user has opened a page. Python can then check the site for
/// changes sooner. Requests without a login cause no notification.
pub fn notify(input: *const Input, status: u16, header_lines: []const u8) void {
    // For a peer's request, the node to which the client is connected sends the notifications.
    if (input.is_background or input.isForPeer() or !hasSession(input)) return;
    const request = &input.snapshot.request;
    if (isHint(request, status)) sendHint(input);
    if (input.snapshot.settings.has_checks and isPage(request, status, header_lines) and
        python.admit(input, &message_budgets.openedPages(input.owner())))
    {
        notifyOfPage(input, .{ .opened = .{ .client_hash = hashClient(input) } });
    }
}

/// Notify Python of a logged-in user's write request that the origin has received, but to which the
/// node has got no response. For example, a slow save times out, or the editor closes the tab. The
/// origin usually completes such a request.
pub fn notifyUnanswered(input: *const Input) void {
    if (input.isForPeer() or classification.isSafe(input.snapshot.request.head.method)) return;
    if (hasSession(input)) sendHint(input);
}

fn sendHint(input: *const Input) void {
    if (python.admit(input, &message_budgets.hints(input.owner()))) {
        python.notify(input, .immediate, .hint);
    }
}

/// Notify Python that an anonymous visitor has viewed a public page that is not cached yet, because
/// only the next request will store it (drivers/reducing.zig). Python normally learns of views from
/// cached copies. This view still shows under which host name and directory visitors use the site.
pub fn notifyFirstView(input: *const Input, status: u16, header_lines: []const u8) void {
    const request = &input.snapshot.request;
    if (!input.snapshot.settings.has_checks or input.request.message.isPersonal()) return;
    if (status != 200 or !isPage(request, status, header_lines)) return;
    if (!python.admit(input, &message_budgets.firstViews(input.owner()))) return;
    const is_crawler = prefetch_training_flags.classifyClient(request) == .bot;
    const view = topics.PageView{ .client_hash = hashClient(input), .is_crawler = is_crawler };
    notifyOfPage(input, .{ .first_view = view });
}

/// Notify Python that the node has declined a browser's prefetch of a page in the sitemap. The
/// pointer is on its link, so Python may prefetch the page from the origin before the click.
pub fn notifyHover(input: *const Input) void {
    const request, const site = .{ &input.snapshot.request, input.snapshot.site };
    if (site.flags & SiteFlag.speculation_rules == 0 or hasSession(input)) return;
    if (!browser_prefetch.mayLoadAhead(request, site)) return;
    if (!python.admit(input, &message_budgets.hovers)) return;
    notifyOfPage(input, .{ .hover = .{ .client_hash = hashClient(input) } });
}

/// Whether a request seems to come from a logged-in user: it has credentials, a session cookie, or
/// a cookie for which a site rule bypasses the cache. The last case finds the logins of a site that
/// otherwise ignores all cookies.
fn hasSession(input: *const Input) bool {
    if (input.request.message.isPersonal()) return true;
    const decision = input.snapshot.decision;
    for (decision.matches) |match| {
        const rule = &decision.rules[match.index];
        if (!rule.bypasses_cache) continue;
        for (rule.when.request) |condition| {
            if (condition == .cookies) return true;
        }
    }
    return false;
}

/// Whether a logged-in user's request may have changed the site: a write request, or a GET that was
/// redirected. Links can perform actions too. WordPress, for example, moves posts to the trash and
/// switches themes with a link, and then redirects.
fn isHint(request: *const Request, status: u16) bool {
    if (request.method == .get) return isRedirect(status);
    return !classification.isSafe(request.head.method);
}

fn isRedirect(status: u16) bool {
    return status >= 300 and status < 400 and status != 304;
}

/// Whether the response to a GET is an HTML page, or shows that a page has moved (a redirect) or is
/// no longer available (403, 404 or 410). Requests for subresources such as images do not count.
fn isPage(request: *const Request, status: u16, header_lines: []const u8) bool {
    if (request.method != .get or isForSubresource(request)) return false;
    if (isRedirect(status) or status == 403 or status == 404 or status == 410) return true;
    const media_type = Lines.find(header_lines, "content-type") orelse return false;
    return classification.isSuccessful(status) and content_type.isHtml(media_type.value);
}

/// Whether a request is for a file that a page loads, such as an image. Browsers send
/// Sec-Fetch-Dest only over HTTPS, so the URL's extension counts too. The value `empty` counts as a
/// page, because scripts that load pages send it.
fn isForSubresource(request: *const Request) bool {
    if (content_type.expectedFor(std.mem.sliceTo(request.target, '?')) != null) return true;
    if (!request.has(.sec_fetch_dest)) return false;
    for ([_][]const u8{ "document", "iframe", "empty" }) |destination| {
        if (request.hasDestination(destination)) return false;
    }
    return true;
}

/// Send Python a notification about a view of a page. The message has the cache key that a normal
/// visit to the page would have.
fn notifyOfPage(input: *const Input, notification: topics.Message) void {
    if (!python.isResponsive(input)) return;
    const slab = input.loop().slab;
    const message = python.createMessage(input, 0, notification) orelse return;
    // Cookies select a variant and are not part of the primary key. The key can therefore differ
    // from that of a normal visit only by the suffix that marks requests from scripts and
    // prefetches.
    const key = std.mem.trimEnd(u8, input.primaryKey(), implicit_vary.key_suffix);
    const hash = slab.hashKey(key);
    message.event.key_length = @intCast(key.len);
    message.event.hash = .{ hash.lo, hash.hi };
    python.post(input, message);
}

fn hashClient(input: *const Input) u64 {
    const event = &input.event.event;
    const client = Address{ .family = event.client_family, .bytes = event.client_address };
    return client.hash(input.loop().slab);
}

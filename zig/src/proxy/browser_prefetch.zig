//! Browsers that fetch a page before anybody opens it.
//!
//! Owns: that they may have what is stored for visitors. Never the other way round: to a prefetch an application may
//! refuse the page, so its answer has a key of its own (rules/implicit_vary.zig). Python's twin is `SiteHandler.look`.

const std = @import("std");
const asking = @import("../rules/implicit_vary.zig");
const hit = @import("hit.zig");
const Turn = @import("loop_context.zig").Turn;
const Exchange = @import("exchange.zig").Exchange;
const Request = @import("../http/request.zig").Request;
const Site = @import("../rules/sites.zig").Site;

/// Answers such a request, if a plain hit for visitors is there; `own` is its own key.
pub fn isAnswered(turn: *Turn, exchange: *Exchange, request: *Request, own: []const u8, site: *const Site, serial: u64) bool {
    if (!std.mem.endsWith(u8, own, asking.mark) or !asking.isAhead(request, site.flags)) return false;
    const key = own[0 .. own.len - asking.mark.len];
    const hash = turn.slab.hashKey(key);
    const primary = turn.slab.find(hash, key) orelse return false;
    if (!hit.isNative(turn, site, request)) return false;
    const object = hit.select(turn, request, site, primary, key) orelse return false;
    if (hit.judgeReuse(turn, request, object) != .fresh) return false;
    hit.answerHit(turn, exchange, request, object, hash, site, serial, false);
    return true;
}

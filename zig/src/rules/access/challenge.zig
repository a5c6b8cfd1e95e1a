//! The proof-of-work challenge: issues puzzles and verifies passes, without storing either.
//!
//! The challenge page comes with a signed puzzle in a cookie. Its script
//! (neuro/edge/sites/challenge_page.py) searches for a solution, and stores both in a second
//! cookie, the pass. Like all cookies of the node, they reach neither the cache nor the origin.
//!
//! Source: Back, Hashcash, 2002. The MAC is SipHash-2-4, as in DNS cookies (RFC 9018).

const std = @import("std");
const abi_types = @import("../../shared/abi_types.zig");
const parameters = @import("../conditions/parameters.zig");
const rate_limit = @import("../rate_limit.zig");
const own_cookie_prefix = @import("../../http/proxying/forwarding.zig").own_cookie_prefix;
const Address = @import("../../net/remote_address.zig").Address;
const Mac = std.crypto.auth.siphash.SipHash128(2, 4);
const Request = @import("../../http/request_semantics.zig").Request;
const Sha256 = std.crypto.hash.sha2.Sha256;

const puzzle_cookie = own_cookie_prefix ++ "puzzle";
const pass_cookie = own_cookie_prefix ++ "pass";

/// The keys of puzzles and of peer redirects, newest first. The first signs, and all verify.
pub const Keys = struct {
    words: [count][2]std.atomic.Value(u64) = @splat(@splat(.init(0))),

    pub const count = 3;

    /// Replace the keys. A rotation moves each key back by one, and this writes the last one first,
    /// so that a concurrent reader finds every key that stays.
    pub fn set(self: *Keys, bytes: []const u8) error{Invalid}!void {
        if (bytes.len != count * Mac.key_length) return error.Invalid;
        var index: usize = 2 * count;
        while (index > 0) {
            index -= 1;
            const word = std.mem.bytesToValue(u64, bytes[8 * index ..][0..8]);
            self.words[index / 2][index % 2].store(word, .release);
        }
    }

    /// Return the MAC of `parts` under one key. The first part must name its purpose.
    pub fn sign(self: *const Keys, index: usize, parts: []const []const u8) [Mac.mac_length]u8 {
        const words = &self.words[index];
        const key = [2]u64{ words[0].load(.acquire), words[1].load(.acquire) };
        var mac = Mac.init(std.mem.asBytes(&key));
        for (parts) |part| mac.update(part);
        return mac.finalResult();
    }
};

/// The parts of the engine that a challenge uses.
pub const Issuer = struct { keys: *const Keys, stats: *abi_types.Stats };

/// What a rule requires of a pass.
pub const Policy = struct {
    /// The number of leading zero bits.
    difficulty: u8,
    ttl_s: u32,
    /// The rate limit of each pass.
    limit: rate_limit.Limit,
};

/// A cookie has these bytes in hexadecimal.
const Puzzle = extern struct {
    difficulty: u8,
    /// Unix time, big-endian.
    issued_s: [7]u8,
    id: [8]u8,
    /// A keyed hash of the address that got the puzzle. A pass is valid from any address.
    client: [8]u8,
    /// Covers the members above and the host.
    mac: [Mac.mac_length]u8,

    fn issuedS(self: *const Puzzle) u64 {
        return std.mem.readInt(u56, &self.issued_s, .big);
    }
};

const Pass = extern struct {
    puzzle: Puzzle,
    solution: [4]u8,

    fn isSolved(self: *const Pass) bool {
        var digest: [Sha256.digest_length]u8 = undefined;
        Sha256.hash(&(self.puzzle.mac ++ self.solution), &digest, .{});
        return @clz(std.mem.readInt(u32, digest[0..4], .big)) >= self.puzzle.difficulty;
    }
};

/// One request under one policy.
pub const Gate = struct {
    issuer: Issuer,
    policy: *const Policy,
    request: *const Request,
    address: *const Address,
    /// If null, nothing is counted and no rate limit applies.
    limiter: ?*const rate_limit.Limiter,
    now_s: u64,

    /// Count the request against its pass. Returns 0 or the nanoseconds until the pass's rate limit
    /// admits it, or null if there is no valid pass.
    pub fn usePass(self: *const Gate) ?u64 {
        const pass = self.readCookie(Pass, pass_cookie) orelse return null;
        if (self.findKey(&pass.puzzle) == null or !pass.isSolved()) {
            abi_types.bump(&self.issuer.stats.challenge_passes_rejected, 1);
            return null;
        }
        abi_types.bump(&self.issuer.stats.challenge_passes_accepted, 1);
        // All solutions and spellings of one puzzle share a limit.
        var limit = self.policy.limit;
        limit.id ^= std.mem.readInt(u64, &pass.puzzle.id, .little);
        return (self.limiter orelse return 0).take(&.{limit});
    }

    /// Return for how many seconds the client's address has held a valid puzzle, or null.
    pub fn findWaitedS(self: *const Gate) ?u64 {
        const puzzle = self.readCookie(Puzzle, puzzle_cookie) orelse return null;
        const client = self.hashClient(self.findKey(&puzzle) orelse return null, &puzzle.id);
        if (!std.mem.eql(u8, &client, &puzzle.client)) return null;
        return self.now_s -| puzzle.issuedS();
    }

    /// Write a Set-Cookie line with a new puzzle.
    pub fn writePuzzle(self: *const Gate, out: *std.Io.Writer) std.Io.Writer.Error!void {
        const stats = self.issuer.stats;
        abi_types.bump(&stats.challenges_issued, 1);
        const now_ns = if (self.limiter) |limiter| limiter.now_ns else 0;
        var puzzle: Puzzle = undefined;
        puzzle.difficulty = self.policy.difficulty;
        std.mem.writeInt(u56, &puzzle.issued_s, @truncate(self.now_s), .big);
        puzzle.id = self.hashClient(0, std.mem.asBytes(&[2]u64{ now_ns, stats.challenges_issued }));
        puzzle.client = self.hashClient(0, &puzzle.id);
        puzzle.mac = self.sign(0, &puzzle);
        try out.print("Set-Cookie: " ++ puzzle_cookie ++ "={x}; Path=/; SameSite=Lax\r\n", .{
            std.mem.asBytes(&puzzle),
        });
    }

    /// Return the index of the key that has signed a puzzle, if that satisfies the policy.
    fn findKey(self: *const Gate, puzzle: *const Puzzle) ?usize {
        // The clock of the issuing node may be ahead.
        const age_s = @max(self.now_s -| puzzle.issuedS(), puzzle.issuedS() -| self.now_s);
        if (age_s > self.policy.ttl_s or puzzle.difficulty < self.policy.difficulty) return null;
        for (0..Keys.count) |index| {
            const expected = self.sign(index, puzzle);
            if (std.crypto.timing_safe.eql(@TypeOf(expected), expected, puzzle.mac)) return index;
        }
        return null;
    }

    fn sign(self: *const Gate, key: usize, puzzle: *const Puzzle) [Mac.mac_length]u8 {
        const signed = std.mem.asBytes(puzzle)[0..@offsetOf(Puzzle, "mac")];
        return self.issuer.keys.sign(key, &.{ "puzzle", signed, self.request.authority.slice() });
    }

    /// Hash the client's IPv4 address or IPv6 /64.
    fn hashClient(self: *const Gate, key: usize, salt: []const u8) [8]u8 {
        return self.issuer.keys.sign(key, &.{ "client", self.address.bytes[0..8], salt })[0..8].*;
    }

    /// Decode the last cookie whose name starts with `name`, which is the newest. Over HTTPS, the
    /// pass has a copy with a longer name and `SameSite=None`.
    fn readCookie(self: *const Gate, comptime T: type, name: []const u8) ?T {
        var text: []const u8 = "";
        var cookies = parameters.cookiesIn(self.request.values(.cookie));
        while (cookies.next()) |cookie| {
            if (std.mem.startsWith(u8, cookie.name, name)) text = cookie.value;
        }
        if (text.len != 2 * @sizeOf(T)) return null;
        var value: T = undefined;
        _ = std.fmt.hexToBytes(std.mem.asBytes(&value), text) catch return null;
        return value;
    }
};

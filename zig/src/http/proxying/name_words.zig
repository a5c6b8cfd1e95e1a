//! Searches the names of cookies and headers for words. All comparisons ignore case.

const std = @import("std");

const Names = []const []const u8;

/// Whether a name suggests a user's state. Ignoring or removing it could share a user's response.
pub fn mayBeCredential(name: []const u8) bool {
    const words: Names = &.{
        "?",     "auth",   "sess",  "sid",      "token",    "key",       "secret", "pass",
        "jwt",   "user",   "csrf",  "remember", "identity", "signature", "xsrf",   "nonce",
        "gitea", "aspnet", "flash", "basket",   "messages", "cart",
    };
    return containsAny(name, words) or
        containsPair(name, "log", "in") or
        containsPair(name, "logged", "in") or
        isAny(name, &.{"_t"}) or
        std.ascii.startsWithIgnoreCase(name, "__host-") or
        std.ascii.startsWithIgnoreCase(name, "__secure-");
}

pub fn isAny(text: []const u8, words: Names) bool {
    for (words) |word| {
        if (std.ascii.eqlIgnoreCase(text, word)) return true;
    }
    return false;
}

pub fn containsAny(text: []const u8, words: Names) bool {
    for (words) |word| {
        if (std.ascii.findIgnoreCase(text, word) != null) return true;
    }
    return false;
}

/// Whether `text` has two words with at most one character between them.
pub fn containsPair(text: []const u8, first: []const u8, second: []const u8) bool {
    for (0..text.len) |at| {
        if (!std.ascii.startsWithIgnoreCase(text[at..], first)) continue;
        const rest = text[at + first.len ..];
        if ((std.ascii.findIgnoreCase(rest, second) orelse return false) <= 1) return true;
    }
    return false;
}

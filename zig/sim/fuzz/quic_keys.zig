//! QUIC packet protection for the fuzzer (RFC 9001 section 5). It shares no code with libngtcp2.

const std = @import("std");
const c = @import("c");

pub const tag_bytes = 16;
/// The packet number is assumed to have this length when the sample is taken.
pub const number_bytes_max = 4;
const sample_bytes = 16;
const initial_salt =
    "\x38\x76\x2c\xf7\xf5\x59\x34\xb3\x4d\x17\x9a\xe6\xa4\xc8\x0c\xad\xcc\xbb\x7f\x0a";

pub const Secret = [32]u8;
pub const Cipher = enum { aes_128_gcm, chacha20_poly1305 };

/// The keys of one direction and encryption level.
pub const Keys = struct {
    cipher: Cipher,
    secret: Secret,
    key: Secret,
    iv: [12]u8,
    header_key: Secret,

    pub fn init(cipher: Cipher, secret: Secret) Keys {
        const key_bytes: u8 = if (cipher == .aes_128_gcm) 16 else 32;
        return .{
            .cipher = cipher,
            .secret = secret,
            .key = expand(secret, "quic key", key_bytes),
            .iv = expand(secret, "quic iv", 12)[0..12].*,
            .header_key = expand(secret, "quic hp", key_bytes),
        };
    }

    /// `label` is `client in` or `server in`.
    pub fn initial(destination: []const u8, comptime label: []const u8) Keys {
        return .init(.aes_128_gcm, expand(computeHmac(initial_salt, destination), label, 32));
    }

    /// Return the keys of the next key phase (section 6).
    pub fn next(self: *const Keys) Keys {
        var keys = init(self.cipher, expand(self.secret, "quic ku", 32));
        keys.header_key = self.header_key;
        return keys;
    }

    /// Encrypt a packet in place. It has a packet number of 4 bytes, and room for the tag.
    pub fn protect(self: *const Keys, packet: []u8, number_at: usize, number: u64) void {
        const header = packet[0 .. number_at + number_bytes_max];
        const body = packet[header.len..];
        _ = self.apply(c.EVP_AEAD_CTX_seal, header, body, body.len - tag_bytes, number).?;
        const mask = self.computeMask(packet, number_at).?;
        packet[0] ^= mask[0] & protectedBits(packet[0]);
        for (header[number_at..], mask[1..]) |*byte, bits| byte.* ^= bits;
    }

    pub const Header = struct { number: u64, length: usize };

    /// Remove the header protection in place. Returns null if the packet is too short.
    pub fn openHeader(self: *const Keys, packet: []u8, number_at: usize, expected: u64) ?Header {
        const mask = self.computeMask(packet, number_at) orelse return null;
        packet[0] ^= mask[0] & protectedBits(packet[0]);
        const count: u6 = @intCast(1 + (packet[0] & 3));
        var truncated: u64 = 0;
        for (packet[number_at..][0..count], mask[1..][0..count]) |*byte, bits| {
            byte.* ^= bits;
            truncated = truncated << 8 | byte.*;
        }
        // The nearest number with these low bits (RFC 9000 appendix A.3).
        const window = @as(u64, 1) << 8 * count;
        const lowest = expected -| window / 2;
        const number = lowest + (truncated -% lowest) % window;
        return .{ .number = number, .length = number_at + count };
    }

    /// Decrypt the frames in place. Returns null if the packet is not authentic.
    pub fn openBody(self: *const Keys, packet: []u8, header: Header) ?[]const u8 {
        const head, const body = .{ packet[0..header.length], packet[header.length..] };
        return self.apply(c.EVP_AEAD_CTX_open, head, body, body.len, header.number);
    }

    fn apply(
        self: *const Keys,
        operation: anytype,
        header: []const u8,
        body: []u8,
        input_bytes: usize,
        number: u64,
    ) ?[]const u8 {
        const aead = switch (self.cipher) {
            .aes_128_gcm => c.EVP_aead_aes_128_gcm(),
            .chacha20_poly1305 => c.EVP_aead_chacha20_poly1305(),
        };
        const context = c.EVP_AEAD_CTX_new(aead, &self.key, c.EVP_AEAD_key_length(aead), 0);
        defer c.EVP_AEAD_CTX_free(context);
        defer c.ERR_clear_error();
        var nonce = self.iv;
        std.mem.writeInt(u64, nonce[4..], std.mem.readInt(u64, nonce[4..], .big) ^ number, .big);
        var length: usize = 0;
        const output = .{ context, body.ptr, &length, body.len };
        const input = .{ &nonce, nonce.len, body.ptr, input_bytes, header.ptr, header.len };
        return if (@call(.auto, operation, output ++ input) == 1) body[0..length] else null;
    }

    fn computeMask(self: *const Keys, packet: []const u8, number_at: usize) ?[5]u8 {
        if (packet.len < number_at + number_bytes_max + sample_bytes) return null;
        const sample = packet[number_at + number_bytes_max ..][0..sample_bytes];
        var mask: [sample_bytes]u8 = @splat(0);
        if (self.cipher == .aes_128_gcm) {
            const context = c.EVP_CIPHER_CTX_new();
            defer c.EVP_CIPHER_CTX_free(context);
            _ = c.EVP_EncryptInit_ex(context, c.EVP_aes_128_ecb(), null, &self.header_key, null);
            _ = c.EVP_Cipher(context, &mask, sample, sample_bytes);
        } else {
            const counter = std.mem.readInt(u32, sample[0..4], .little);
            const ChaCha20 = std.crypto.stream.chacha.ChaCha20IETF;
            ChaCha20.stream(&mask, counter, self.header_key, sample[4..].*);
        }
        return mask[0..5].*;
    }
};

fn protectedBits(first_byte: u8) u8 {
    return if (first_byte & 0x80 != 0) 0x0f else 0x1f;
}

/// HKDF-Expand-Label for one block (RFC 8446 section 7.1). The first `length` bytes are the result.
fn expand(secret: Secret, comptime label: []const u8, length: u8) Secret {
    const name = "tls13 " ++ label;
    return computeHmac(&secret, &([_]u8{ 0, length, name.len } ++ name.* ++ [_]u8{ 0, 1 }));
}

fn computeHmac(key: []const u8, text: []const u8) Secret {
    var digest: Secret = undefined;
    _ = c.HMAC(c.EVP_sha256(), key.ptr, key.len, text.ptr, text.len, &digest, null).?;
    return digest;
}

//! Checks a server certificate with a TLS handshake in memory, before any client depends on it.

const c = @import("c");
const certificate_table = @import("certificate_table.zig");
const ssl_operations = @import("ssl_operations.zig");

/// Each round moves up to 17 KiB, and a client accepts a chain of up to 100 KiB.
const rounds_max = 16;
const out_of_memory = "out of memory";

/// Return why clients could not complete a handshake with this PEM chain and key, or null if they
/// can. Trust, names and dates are not checked, because they depend on the client and the time.
pub fn findFailure(chain: []const u8, key: []const u8) ?[]const u8 {
    defer c.ERR_clear_error();
    const credential = certificate_table.makeCredential(chain, key) orelse {
        return "a key, a signature or the key usage is too weak or not supported";
    };
    defer c.SSL_CREDENTIAL_free(credential);
    const ciphers = ssl_operations.aead_ciphers;
    const context = ssl_operations.createContext(ciphers) orelse return out_of_memory;
    defer c.SSL_CTX_free(context);
    c.SSL_CTX_set_cert_verify_callback(context, verifyLeaf, null);
    const client = c.SSL_new(context) orelse return out_of_memory;
    defer c.SSL_free(client);
    const server = c.SSL_new(context) orelse return out_of_memory;
    defer c.SSL_free(server);
    var ends: [2]?*c.BIO = undefined;
    if (c.BIO_new_bio_pair(&ends[0], 0, &ends[1], 0) != 1) return out_of_memory;
    c.SSL_set_bio(client, ends[0], ends[0]);
    c.SSL_set_bio(server, ends[1], ends[1]);
    c.SSL_set_connect_state(client);
    c.SSL_set_accept_state(server);
    c.SSL_set_verify(client, c.SSL_VERIFY_PEER, null);
    // The key exchange does not depend on the certificate, so the fastest one is enough.
    if (c.SSL_set1_groups_list(client, "X25519") != 1) return out_of_memory;
    if (c.SSL_add1_credential(server, credential) != 1) return out_of_memory;
    for (0..rounds_max) |_| {
        for ([_]*c.SSL{ client, server }) |ssl| switch (ssl_operations.handshake(ssl)) {
            .done => return null,
            .pending => {},
            .failed, .untrusted => |reason| return reason,
        };
    }
    return "the chain is too large";
}

/// Make the checks of a server's certificate that do not depend on the client's trust store.
fn verifyLeaf(verification: ?*c.X509_STORE_CTX, _: ?*anyopaque) callconv(.c) c_int {
    const leaf = c.X509_STORE_CTX_get0_cert(verification);
    const flags = c.X509_get_extension_flags(leaf);
    const result: c_int = if (flags & c.EXFLAG_INVALID != 0)
        c.X509_V_ERR_INVALID_EXTENSION
    else if (flags & c.EXFLAG_CRITICAL != 0)
        c.X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION
    else if (c.X509_check_purpose(leaf, c.X509_PURPOSE_SSL_SERVER, 0) != 1)
        c.X509_V_ERR_INVALID_PURPOSE
    else
        c.X509_V_OK;
    c.X509_STORE_CTX_set_error(verification, result);
    return @intFromBool(result == c.X509_V_OK);
}

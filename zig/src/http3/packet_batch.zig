//! Writes a session's outgoing QUIC packets into batches, each sent with one system call (UDP GSO).

const std = @import("std");
const c = @import("c");
const datagrams = @import("datagrams.zig");
const requests = @import("requests.zig");
const Endpoint = @import("endpoint.zig").Endpoint;
const Session = @import("session.zig").Session;

const vector_count = 16;

/// Minimum burst at any pacing rate (RFC 9002 section 7.7); libngtcp2 lengthens the following pause
/// to match. Its default of two packets for slow clients would cost a system call and a timer per
/// pair.
const burst_bytes_min: usize = 10 * c.NGTCP2_MAX_PMTUD_UDP_PAYLOAD_SIZE;
/// A batch of this size has no space for another packet. It also ends a burst, whose last packet
/// would otherwise need a system call of its own.
const full_bytes: usize = datagrams.send_bytes_max - c.NGTCP2_MAX_PMTUD_UDP_PAYLOAD_SIZE;

/// Packets for one client that are sent in one call. All have the same length, except that the last
/// may be shorter.
pub const Run = struct {
    endpoint: *Endpoint,
    length: usize = 0,
    segment_bytes: usize = 0,
    segment_count: usize = 0,
    route: datagrams.Route = .{ .remote = .{}, .local = .{} },
    /// The route of the packet being written, which differs if the client has migrated.
    next_route: datagrams.Route = .{ .remote = .{}, .local = .{} },
    path: c.ngtcp2_path = undefined,
    /// Whether `fill` stopped at the burst size, so that more packets may be ready.
    is_burst_full: bool = false,

    pub fn nextBuffer(self: *Run) []u8 {
        self.path = pathOf(&self.next_route);
        return self.endpoint.out[self.length..][0..c.NGTCP2_MAX_PMTUD_UDP_PAYLOAD_SIZE];
    }

    pub fn add(self: *Run, length: usize) void {
        copyLengths(&self.next_route, &self.path);
        if (self.length > 0 and
            (length > self.segment_bytes or !isSame(&self.route, &self.next_route)))
        {
            const rest = self.length;
            self.flush();
            std.mem.copyForwards(
                u8,
                self.endpoint.out[0..length],
                self.endpoint.out[rest..][0..length],
            );
        }
        if (self.length == 0) {
            self.segment_bytes = length;
            self.route = self.next_route;
        }
        self.length += length;
        self.segment_count += 1;
        if (length < self.segment_bytes or
            self.length >= full_bytes or
            self.segment_count == datagrams.segment_count_max)
        {
            self.flush();
        }
    }

    /// Write as many of a session's packets as pacing allows. Returns 0 or a libngtcp2 error code.
    pub fn fill(self: *Run, session: *Session) c_int {
        const time_ns = self.endpoint.now();
        const quantum = c.ngtcp2_conn_get_send_quantum(session.quic);
        var written: usize = 0;
        while (written < std.math.clamp(quantum, burst_bytes_min, full_bytes)) {
            var stream: i64 = -1;
            var is_end: c_int = 0;
            var vectors: [vector_count]c.nghttp3_vec = undefined;
            var count: usize = 0;
            if (session.http) |http| {
                if (c.ngtcp2_conn_get_max_data_left(session.quic) > 0) {
                    const result = session.parent.callLibrary(
                        c.nghttp3_conn_writev_stream,
                        .{ http, &stream, &is_end, &vectors, vectors.len },
                    );
                    if (result < 0) return session.failHttp(@intCast(result));
                    count = @intCast(result);
                }
            }
            session.is_silent = stream < 0;
            const flags: u32 = c.NGTCP2_WRITE_STREAM_FLAG_MORE |
                if (is_end != 0) @as(u32, c.NGTCP2_WRITE_STREAM_FLAG_FIN) else 0;
            var taken: isize = -1;
            var info = c.ngtcp2_pkt_info{};
            const space = self.nextBuffer();
            const data: [*]const c.ngtcp2_vec = @ptrCast(&vectors);
            const length = session.parent.callLibrary(c.ngtcp2_conn_writev_stream_versioned, .{
                session.quic,
                &self.path,
                c.NGTCP2_PKT_INFO_VERSION,
                &info,
                space.ptr,
                space.len,
                &taken,
                flags,
                stream,
                data,
                count,
                time_ns,
            });
            if (taken >= 0 and stream >= 0) {
                const code = c.nghttp3_conn_add_write_offset(
                    session.http.?,
                    stream,
                    @intCast(taken),
                );
                if (code != 0) return session.failHttp(code);
            }
            if (length < 0) {
                switch (length) {
                    c.NGTCP2_ERR_WRITE_MORE => continue,
                    c.NGTCP2_ERR_STREAM_DATA_BLOCKED => c.nghttp3_conn_block_stream(
                        session.http.?,
                        stream,
                    ),
                    c.NGTCP2_ERR_STREAM_SHUT_WR, c.NGTCP2_ERR_STREAM_NOT_FOUND => {
                        requests.abandonResponse(session, stream);
                    },
                    else => return @intCast(length),
                }
            } else if (length == 0) {
                return 0;
            } else {
                self.add(@intCast(length));
                written += @intCast(length);
            }
        }
        self.is_burst_full = true;
        return 0;
    }

    pub fn flush(self: *Run) void {
        if (self.length > 0) {
            self.endpoint.send(&self.route, self.endpoint.out[0..self.length], self.segment_bytes);
        }
        self.length = 0;
        self.segment_count = 0;
    }
};

fn isSame(a: *const datagrams.Route, b: *const datagrams.Route) bool {
    return std.mem.eql(u8, &a.remote.bytes, &b.remote.bytes) and
        std.mem.eql(u8, &a.local.bytes, &b.local.bytes);
}

pub fn pathOf(route: *const datagrams.Route) c.ngtcp2_path {
    return .{
        .local = .{
            .addr = @ptrCast(@constCast(&route.local.bytes)),
            .addrlen = route.local.length,
        },
        .remote = .{
            .addr = @ptrCast(@constCast(&route.remote.bytes)),
            .addrlen = route.remote.length,
        },
    };
}

pub fn copyLengths(route: *datagrams.Route, path: *const c.ngtcp2_path) void {
    route.local.length = path.local.addrlen;
    route.remote.length = path.remote.addrlen;
}

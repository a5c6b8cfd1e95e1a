//! Writes a session's outgoing QUIC packets into batches, each sent with one system call (UDP GSO).

const std = @import("std");
const ngtcp2 = @import("ngtcp2.zig");
const nghttp3 = @import("nghttp3.zig");
const datagrams = @import("datagrams.zig");
const requests = @import("requests.zig");
const Endpoint = @import("endpoint.zig").Endpoint;
const Session = @import("session.zig").Session;

const vector_count = 16;

/// Minimum burst at any pacing rate (RFC 9002 section 7.7); libngtcp2 lengthens the following pause
/// to match. Its default of two packets for slow clients would cost a system call and a timer per
/// pair.
const burst_bytes_min = 10 * ngtcp2.payload_bytes_max;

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
    path: ngtcp2.Path = undefined,

    pub fn nextBuffer(self: *Run) []u8 {
        self.path = pathOf(&self.next_route);
        return self.endpoint.out[self.length..][0..ngtcp2.payload_bytes_max];
    }

    pub fn add(self: *Run, length: usize) void {
        copyLengths(&self.next_route, &self.path);
        if (self.length > 0 and (length > self.segment_bytes or !isSame(&self.route, &self.next_route))) {
            const rest = self.length;
            self.flush();
            std.mem.copyForwards(u8, self.endpoint.out[0..length], self.endpoint.out[rest..][0..length]);
        }
        if (self.length == 0) {
            self.segment_bytes = length;
            self.route = self.next_route;
        }
        self.length += length;
        self.segment_count += 1;
        const is_full = self.endpoint.out.len - self.length < ngtcp2.payload_bytes_max;
        if (length < self.segment_bytes or is_full or self.segment_count == datagrams.segment_count_max) self.flush();
    }

    /// Write as many of a session's packets as pacing allows. Returns 0 or a libngtcp2 error code.
    pub fn fill(self: *Run, session: *Session) c_int {
        const time_ns = self.endpoint.now();
        const quantum = @max(ngtcp2.ngtcp2_conn_get_send_quantum(session.quic), burst_bytes_min);
        var written: usize = 0;
        while (written < quantum) {
            var stream: i64 = -1;
            var is_end: c_int = 0;
            var vectors: [vector_count]nghttp3.Vector = undefined;
            var count: usize = 0;
            if (session.http) |http| if (ngtcp2.ngtcp2_conn_get_max_data_left(session.quic) > 0) {
                const result = session.parent.callLibrary(
                    nghttp3.nghttp3_conn_writev_stream,
                    .{ http, &stream, &is_end, &vectors, vectors.len },
                );
                if (result < 0) return session.failHttp(@intCast(result));
                count = @intCast(result);
            };
            session.is_silent = stream < 0;
            const flags: u32 = ngtcp2.write_more | if (is_end != 0) @as(u32, ngtcp2.write_fin) else 0;
            var taken: isize = -1;
            var info = ngtcp2.PacketInfo{};
            const space = self.nextBuffer();
            const data: [*]const ngtcp2.Vector = @ptrCast(&vectors);
            const length = session.parent.callLibrary(ngtcp2.ngtcp2_conn_writev_stream_versioned, .{
                session.quic, &self.path, 1,      &info, space.ptr, space.len,
                &taken,       flags,      stream, data,  count,     time_ns,
            });
            if (taken >= 0 and stream >= 0) {
                const code = nghttp3.nghttp3_conn_add_write_offset(session.http.?, stream, @intCast(taken));
                if (code != 0) return session.failHttp(code);
            }
            if (length < 0) switch (length) {
                ngtcp2.err_write_more => continue,
                ngtcp2.err_stream_data_blocked => nghttp3.nghttp3_conn_block_stream(session.http.?, stream),
                ngtcp2.err_stream_shut_wr, ngtcp2.err_stream_not_found => {
                    requests.abandonResponse(session, stream);
                },
                else => return @intCast(length),
            } else if (length == 0) {
                return 0;
            } else {
                self.add(@intCast(length));
                written += @intCast(length);
            }
        }
        return 0;
    }

    pub fn flush(self: *Run) void {
        if (self.length > 0) self.endpoint.send(&self.route, self.endpoint.out[0..self.length], self.segment_bytes);
        self.length = 0;
        self.segment_count = 0;
    }
};

fn isSame(a: *const datagrams.Route, b: *const datagrams.Route) bool {
    return std.mem.eql(u8, &a.remote.bytes, &b.remote.bytes) and std.mem.eql(u8, &a.local.bytes, &b.local.bytes);
}

pub fn pathOf(route: *const datagrams.Route) ngtcp2.Path {
    return .{
        .local = .{ .bytes = @constCast(&route.local.bytes), .length = route.local.length },
        .remote = .{ .bytes = @constCast(&route.remote.bytes), .length = route.remote.length },
    };
}

pub fn copyLengths(route: *datagrams.Route, path: *const ngtcp2.Path) void {
    route.local.length = path.local.length;
    route.remote.length = path.remote.length;
}

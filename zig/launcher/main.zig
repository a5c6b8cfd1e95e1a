//! The one file that people download: finds its program in the cache folder, unpacks it there at the
//! first start, and becomes it. One process id, signals as they are.
//!
//! Owns: the file's end, where the build writes what follows. packaging/single_binary.py is the writer.
//! Each part is an archive and a trailer, the program's last: `launcher [learning] program`.

const std = @import("std");
const libc = @import("libc.zig");
const folder = @import("unpack_dir.zig");

const program_magic = "neurocache file1";
const learning_magic = "neurocache learn";

/// What the program calls the file with when it wants the packages that train and run models.
const learning_word = "unpack-learning";
const has_none_status = 3;

/// The last bytes of a part, little-endian.
const Trailer = extern struct {
    archive_bytes: u64,
    /// Names the content: equal builds share a folder.
    id: [32]u8,
    magic: [16]u8,
};

const Part = struct { offset: u64, size: u64, id: [32]u8 };

const starts_max = 3;

pub export fn main(_: c_int, arguments: [*:null]const ?[*:0]const u8) callconv(.c) c_int {
    const own = libc.open("/proc/self/exe", libc.O_RDONLY | libc.O_CLOEXEC);
    if (own < 0) libc.fail("cannot read this file: {s}", .{libc.reason(libc.errno())}, "");
    const end: u64 = @intCast(libc.lseek(own, 0, libc.SEEK_END));
    const part = findPart(own, end, program_magic) orelse
        libc.fail("this file has no end", .{}, "Download it again");

    tellProgram();
    var room: [2]libc.Path = undefined;
    const root = folder.chooseRoot(&room[0]);
    if (arguments[1]) |word| if (std.mem.eql(u8, std.mem.span(word), learning_word))
        return unpackLearning(root, own, part.offset);
    var path_room: libc.Path = undefined;
    const path = libc.join(&path_room, "{s}/{s}", .{ root, part.id });
    const program = libc.join(&room[1], "{s}/neurocache", .{path});
    for (0..starts_max) |_| {
        const held = folder.hold(path) orelse {
            folder.make(root, &part.id, own, part.offset, part.size);
            continue;
        };
        folder.check(path);
        _ = libc.execv(program, arguments);
        const code = libc.errno();
        _ = libc.close(held);
        if (code == libc.ENOENT) continue; // cleaned away between two of our steps
        const why = if (code == libc.EACCES) "programs may not run there (noexec?)" else libc.reason(code);
        libc.fail("cannot start {s}: {s}", .{ program, why }, folder.choose);
    }
    libc.fail("{s} has no program", .{path}, "Remove that folder, and start again");
}

/// The part whose trailer ends at `end`, if it is of this kind.
fn findPart(own: c_int, end: u64, magic: []const u8) ?Part {
    if (end < @sizeOf(Trailer)) return null;
    var trailer: Trailer = undefined;
    const at = end - @sizeOf(Trailer);
    const count = libc.pread(own, @ptrCast(&trailer), @sizeOf(Trailer), @intCast(at));
    const is_whole = count == @sizeOf(Trailer) and std.mem.eql(u8, &trailer.magic, magic) and
        trailer.archive_bytes < at;
    if (!is_whole) return null;
    return .{ .offset = at - trailer.archive_bytes, .size = trailer.archive_bytes, .id = trailer.id };
}

/// Prints the folder with the packages for learning, and sees that they are there.
fn unpackLearning(above: [:0]const u8, own: c_int, end: u64) c_int {
    const part = findPart(own, end, learning_magic) orelse return has_none_status;
    var room: [2]libc.Path = undefined;
    const root = libc.join(&room[0], "{s}/learning", .{above});
    _ = libc.mkdir(root, 0o700);
    const path = libc.join(&room[1], "{s}/{s}", .{ root, part.id });
    while (true) {
        if (folder.hold(path)) |_| break;
        folder.make(root, &part.id, own, part.offset, part.size);
    }
    folder.check(path);
    return if (libc.writeAll(1, path)) 0 else 1;
}

/// Where this file is: who starts further nodes starts them by it.
fn tellProgram() void {
    var room: libc.Path = undefined;
    const length = libc.readlink("/proc/self/exe", &room, room.len - 1);
    if (length <= 0) return;
    room[@intCast(length)] = 0;
    _ = libc.setenv("NEUROCACHE_PROGRAM", @ptrCast(&room), 1);
}

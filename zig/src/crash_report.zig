//! The panic handler, and the handler that writes a backtrace for a fatal signal.
//!
//! Neither allocates. glibc unwinds the stack. Function names come from this library's symbol
//! table, and for other libraries from their exported symbols. Zig's default handler would link
//! megabytes of DWARF reader instead.
//!
//! A report has no absolute addresses: the admin API shows it, and the next worker has the same
//! address space layout.

const std = @import("std");
const c = @import("c");
const posix = std.posix;

pub const panic = std.debug.FullPanic(abortWithMessage);

/// No thread may block these, or the kernel ends the process without calling the handler.
pub const signals = [_]posix.SIG{ .SEGV, .BUS, .ILL, .FPE, .ABRT, .TRAP, .SYS };
const frame_count_max = 48;
const text_bytes_max = 300;

var report_fd: c_int = posix.STDERR_FILENO;
var previous_actions: [signals.len]posix.Sigaction = undefined;
var own_symbols: ?SymbolTable = null;
var reporting_thread: std.atomic.Value(i32) = .init(0);
var frames: [frame_count_max]?*anyopaque = @splat(null);
var has_unwound = false;

/// Write reports to `fd` from now on, and give the calling thread a signal stack. Threads that Zig
/// has started already have one.
pub fn enable(fd: c_int) callconv(.c) void {
    report_fd = fd;
    std.Thread.maybeAttachSignalStack();
    if (own_symbols == null) own_symbols = SymbolTable.load();
    var first: ?*anyopaque = null;
    _ = c.backtrace(&first, 1); // The first call loads the unwinder, which allocates.
    const action: posix.Sigaction = .{
        .handler = .{ .handler = onSignal },
        .mask = posix.sigemptyset(),
        .flags = posix.SA.ONSTACK | posix.SA.NODEFER,
    };
    for (signals, &previous_actions) |signal, *previous| {
        var found: posix.Sigaction = undefined;
        posix.sigaction(signal, &action, &found);
        if (found.handler.handler != action.handler.handler) previous.* = found;
    }
}

fn abortWithMessage(message: []const u8, _: ?usize) noreturn {
    @branchHint(.cold);
    print("native panic: {s}\n", .{shorten(message)});
    std.c.abort();
}

fn onSignal(signal: posix.SIG) callconv(.c) void {
    const thread = std.os.linux.gettid();
    if (reporting_thread.cmpxchgStrong(0, thread, .acq_rel, .acquire)) |reporter| {
        while (reporter != thread) _ = c.pause();
        // A corrupt stack has made the unwinder fault. Report the frames that it has found.
    } else {
        var name: [16]u8 = @splat(0);
        _ = std.c.prctl(@backingInt(std.os.linux.PR.GET_NAME), &name);
        print("signal {d} in thread {s}\n", .{ @backingInt(signal), std.mem.sliceTo(&name, 0) });
        _ = c.backtrace(&frames, frame_count_max);
    }
    if (!has_unwound) {
        has_unwound = true;
        // The first two frames are this handler and the signal trampoline.
        for (frames[2..], 0..) |frame, number| printFrame(number, @intFromPtr(frame orelse break));
    }
    // Python's faulthandler adds the Python stack, and the default action ends the process.
    for (signals, &previous_actions) |each, *previous| posix.sigaction(each, previous, null);
    _ = std.c.raise(signal);
    std.c.abort();
}

fn printFrame(number: usize, frame: usize) void {
    // A return address can be the first byte of the next function.
    const address = frame - @intFromBool(number > 0);
    var info: c.Dl_info = undefined;
    if (c.dladdr(@ptrFromInt(address), &info) == 0) return print("#{d} ?\n", .{number});
    const offset = address - @intFromPtr(info.dli_fbase);
    var name: []const u8 = if (info.dli_sname) |exported| std.mem.span(exported) else "?";
    if (own_symbols) |table| {
        if (table.base == info.dli_fbase) name = table.find(offset) orelse name;
    }
    const file = std.fs.path.basename(std.mem.span(info.dli_fname));
    print("#{d} {s} ({s}+0x{x})\n", .{ number, shorten(name), shorten(file), offset });
}

fn shorten(text: []const u8) []const u8 {
    return text[0..@min(text.len, text_bytes_max)];
}

fn print(comptime format: []const u8, arguments: anytype) void {
    var line: [3 * text_bytes_max]u8 = undefined;
    const text = std.fmt.bufPrint(&line, format, arguments) catch return;
    _ = std.c.write(report_fd, text.ptr, text.len);
}

/// The ELF symbols of this library. They are mapped in advance, as an upgrade replaces the file.
const SymbolTable = struct {
    base: ?*anyopaque,
    symbols: []align(1) const c.Elf64_Sym,
    names: [*]const u8,

    fn load() ?SymbolTable {
        var info: c.Dl_info = undefined;
        if (c.dladdr(&report_fd, &info) == 0) return null;
        const fd = c.open(info.dli_fname, c.O_RDONLY | c.O_CLOEXEC);
        if (fd < 0) return null;
        defer _ = c.close(fd);
        const size = std.math.cast(usize, c.lseek(fd, 0, c.SEEK_END)) orelse return null;
        const mapping = c.mmap(null, size, c.PROT_READ, c.MAP_PRIVATE, fd, 0);
        if (mapping == std.c.MAP_FAILED) return null;
        const file: [*]const u8 = @ptrCast(mapping);
        const header: *align(1) const c.Elf64_Ehdr = @ptrCast(file);
        const sections: [*]align(1) const c.Elf64_Shdr = @ptrCast(file + header.e_shoff);
        for (sections[0..header.e_shnum]) |section| {
            if (section.sh_type != c.SHT_SYMTAB) continue;
            const bytes = file[section.sh_offset..][0..section.sh_size];
            return .{
                .base = info.dli_fbase,
                .symbols = std.mem.bytesAsSlice(c.Elf64_Sym, bytes),
                .names = file + sections[section.sh_link].sh_offset,
            };
        }
        _ = c.munmap(mapping, size);
        return null;
    }

    fn find(self: SymbolTable, offset: usize) ?[]const u8 {
        for (self.symbols) |symbol| {
            if (symbol.st_info & 0xf == c.STT_FUNC and offset -% symbol.st_value < symbol.st_size) {
                return std.mem.span(@as([*:0]const u8, @ptrCast(self.names + symbol.st_name)));
            }
        }
        return null;
    }
};

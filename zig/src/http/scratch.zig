//! Working memory for the pure HTTP functions: a fixed buffer that belongs to the caller.
//!
//! Nothing is taken from the heap and nothing is freed. Results point into the buffer or into the
//! arguments, and are valid as long as both are. The size of the buffer bounds what one message can
//! cost: a function that needs more returns `error.OutOfMemory`.

const std = @import("std");

pub const Scratch = struct {
    fixed: std.heap.FixedBufferAllocator,

    pub const Error = error{OutOfMemory};

    pub fn init(buffer: []u8) Scratch {
        return .{ .fixed = .init(buffer) };
    }

    pub fn alloc(self: *Scratch, comptime T: type, count: usize) Error![]T {
        return self.fixed.allocator().alloc(T, count);
    }

    pub fn append(
        self: *Scratch,
        list: anytype,
        item: std.meta.Elem(@TypeOf(list.items)),
    ) Error!void {
        try list.append(self.fixed.allocator(), item);
    }

    pub fn concat(self: *Scratch, parts: []const []const u8) Error![]u8 {
        return std.mem.concat(self.fixed.allocator(), u8, parts);
    }

    pub fn join(self: *Scratch, separator: []const u8, parts: []const []const u8) Error![]const u8 {
        if (parts.len == 1) return parts[0];
        return try std.mem.join(self.fixed.allocator(), separator, parts);
    }

    pub fn print(self: *Scratch, comptime format: []const u8, arguments: anytype) Error![]const u8 {
        return std.fmt.bufPrint(
            try self.alloc(u8, std.fmt.count(format, arguments)),
            format,
            arguments,
        ) catch unreachable;
    }

    /// Return `text` in lowercase. It is copied only if it has a capital letter.
    pub fn lower(self: *Scratch, text: []const u8) Error![]const u8 {
        for (text) |byte| {
            if (std.ascii.isUpper(byte)) {
                return std.ascii.lowerString(try self.alloc(u8, text.len), text);
            }
        }
        return text;
    }

    /// Add `text` to a set, and return whether it is new.
    pub fn insert(
        self: *Scratch,
        set: *std.StringHashMapUnmanaged(void),
        text: []const u8,
    ) Error!bool {
        return !(try set.getOrPut(self.fixed.allocator(), text)).found_existing;
    }
};

//! A node's staleness budgets (staleness_budget.zig), and the stale responses that wait for the
//! result of their revalidation.
//!
//! Nodes exchange no tokens. A response counts on the node that has decided about it, by serving
//! its own copy or by fetching from the origin, so the limits of the nodes add up to the cluster's.

const std = @import("std");
const sys = @import("../../sys.zig");
const staleness_budget = @import("staleness_budget.zig");
const Budget = staleness_budget.Budget;
const Charges = staleness_budget.Charges;
const Mutex = @import("../../threads.zig").Mutex;
const Object = @import("../../arena/object_layout.zig").Object;

const allocator = sys.allocator;

/// A copy that is removed before its revalidation leaves its entry behind. At this count, the
/// entries of the older copies are dropped, so their responses are neither refunded nor charged.
const pending_count_max = 8192;

/// Identifies a budget. Pages have their own, so that requests for images do not pay for them.
pub const Account = struct {
    /// A hash of the site and the rule.
    scope: u64,
    one_in: u32,
    is_page: bool,
};

/// Identifies a cached response between two revalidations.
pub const CopyId = struct {
    hash: u64,
    born_s: u32,

    pub fn of(object: *const Object) CopyId {
        return .{ .hash = object.hash, .born_s = object.born() };
    }
};

const Pending = struct {
    charges: Charges = .{},
    /// Whether a revalidation has not shown if the copy has changed. Further tokens for it could
    /// not be refunded either.
    has_failed: bool = false,
};

const PendingKey = struct { Account, CopyId };

/// The methods other than `deinit` need `mutex`.
pub const Ledger = struct {
    mutex: Mutex = .{},
    budgets: std.AutoArrayHashMapUnmanaged(Account, Budget) = .empty,
    pending: std.AutoArrayHashMapUnmanaged(PendingKey, Pending) = .empty,
    /// Whether the learned corrections of the copies apply.
    uses_corrections: bool = false,

    pub fn deinit(self: *Ledger) void {
        self.budgets.deinit(allocator);
        self.pending.deinit(allocator);
    }

    /// Return a budget, which is created on first use, or null if out of memory.
    pub fn open(self: *Ledger, account: Account) ?*Budget {
        const new = Budget{ .one_in = account.one_in };
        return (self.budgets.getOrPutValue(allocator, account, new) catch return null).value_ptr;
    }

    /// Return the charges of a copy, to which the caller may add, or null if out of memory.
    pub fn openCharges(self: *Ledger, account: Account, copy: CopyId) ?*Charges {
        if (self.pending.count() >= pending_count_max) self.dropOlderHalf();
        const entry = self.pending.getOrPutValue(allocator, .{ account, copy }, .{}) catch
            return null;
        return &entry.value_ptr.charges;
    }

    fn dropOlderHalf(self: *Ledger) void {
        const NewestFirst = struct {
            keys: []const PendingKey,

            pub fn lessThan(order: @This(), first: usize, second: usize) bool {
                return order.keys[first][1].born_s > order.keys[second][1].born_s;
            }
        };
        self.pending.sortUnstable(NewestFirst{ .keys = self.pending.keys() });
        self.pending.shrinkRetainingCapacity(pending_count_max / 2);
    }

    /// Remove and return the charges of a copy whose revalidation has a result.
    pub fn takeCharges(self: *Ledger, account: Account, copy: CopyId) Charges {
        return (self.pending.fetchSwapRemove(.{ account, copy }) orelse return .{}).value.charges;
    }

    /// Record that the revalidation of a copy has no result.
    pub fn recordFailure(self: *Ledger, account: Account, copy: CopyId) void {
        if (self.pending.getPtr(.{ account, copy })) |pending| pending.has_failed = true;
    }

    /// Whether a copy was served stale, and its revalidation has then failed.
    pub fn hasFailed(self: *const Ledger, account: Account, copy: CopyId) bool {
        return (self.pending.get(.{ account, copy }) orelse return false).has_failed;
    }
};

test "a full ledger keeps the charges of the newest copies" {
    var ledger = Ledger{};
    defer ledger.deinit();
    const account = Account{ .scope = 1, .one_in = 10, .is_page = true };
    for (0..pending_count_max + 1) |number| {
        ledger.openCharges(account, .{ .hash = 0, .born_s = @intCast(number) }).?.prepaid += 1;
    }
    for ([_]u32{ 0, pending_count_max - 1, pending_count_max }, [_]u32{ 0, 1, 1 }) |born_s, count| {
        const charges = ledger.takeCharges(account, .{ .hash = 0, .born_s = born_s });
        try std.testing.expectEqual(count, charges.prepaid);
    }
}

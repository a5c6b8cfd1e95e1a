//! Everything that Python and the engine share besides the C functions of include/neurocache.h.
//!
//! `make generate` turns these declarations, and all types that they use, into the typed Python
//! modules in neuro/abi. fetch/messages/topics.zig adds the messages that the engine sends.
//! encoding.zig shows which Python type a Zig type becomes.

const abi_types = @import("../shared/abi_types.zig");
const access_log_ring = @import("../shared/access_log_ring.zig");
const action = @import("../rules/action.zig");
const actor = @import("../eviction/actor.zig");
const cache_control = @import("../http/caching/cache_control.zig");
const challenge = @import("../rules/access/challenge.zig");
const checked_pages = @import("../shared/checked_pages.zig");
const circuit_breaker = @import("../upstream/circuit_breaker.zig");
const downloading = @import("../fetch/drivers/downloading.zig");
const encoding = @import("../encoding.zig");
const exploration = @import("../eviction/exploration.zig");
const forwarding = @import("../http/proxying/forwarding.zig");
const freshness = @import("../http/caching/freshness.zig");
const image_preloads = @import("../proxy/prediction/image_preloads.zig");
const implicit_vary = @import("../rules/implicit_vary.zig");
const learned_values = @import("../shared/learned_values.zig");
const listeners = @import("../engine/listeners.zig");
const load_balancer = @import("../upstream/load_balancer.zig");
const local_alias = @import("../net/local_alias.zig");
const miss_cost = @import("../eviction/miss_cost.zig");
const origin_set = @import("../upstream/origin_set.zig");
const peer_redirect = @import("../rules/peer_redirect.zig");
const purge = @import("../slab/purge/purge.zig");
const python_fetch = @import("../upstream/python_fetch.zig");
const request_history = @import("../shared/request_history.zig");
const rules_abi = @import("../engine/rules_abi.zig");
const simulator = @import("../eviction/simulator.zig");
const site_response_counters = @import("../shared/site_response_counters.zig");
const site_table = @import("../rules/site_table.zig");
const slab_fill = @import("../slab/fill.zig");
const staleness_budget = @import("../shared/staleness/staleness_budget.zig");
const revalidations = @import("../fetch/learning/revalidations.zig");
const state_background = @import("../fetch/state/background.zig");
const tags = @import("../http/caching/tags.zig");
const upstream_fetch = @import("../upstream/fetch.zig");

/// Every public declaration of these files is a function that Python can call.
pub const function_files = [_]type{
    @import("functions.zig"),
    @import("site_functions.zig"),
    @import("engine_functions.zig"),
    @import("test_functions.zig"),
};

/// The encoded values that Python passes to the C functions, and that it gets in their events.
pub const sent_records = [_]type{ site_table.Description, rules_abi.Description };
pub const received_records = [_]type{state_background.Result};

pub const constants = struct {
    pub const clock_skew_s_max = freshness.clock_skew_s_max;
    pub const default_targets = cache_control.default_targets;
    pub const built_in_reasons = encoding.namesOf(action.BuiltInReason);
    pub const tag_bytes_max = tags.tag_bytes_max;
    pub const own_cookie_prefix: []const u8 = forwarding.own_cookie_prefix;
    pub const site_row_count = site_response_counters.row_count;
    pub const download_bytes_max = downloading.body_bytes_max;
    pub const budget_capacity_min = staleness_budget.capacity_min;
    pub const compared_bytes_max = revalidations.compared_bytes_max;
    pub const local_hosts = local_alias.local_hosts;
    pub const extra_listeners_max = listeners.count_max;
    pub const event_bytes_min = python_fetch.event_bytes_min;
    pub const early_bytes = slab_fill.early_bytes;
    pub const challenge_key_count = challenge.Keys.count;
    pub const redirect_marker: []const u8 = peer_redirect.marker;
    pub const prefetch_budget_bytes = learned_values.PrefetchBudgets.budget_bytes;
    pub const prefetch_budget_refill_s = learned_values.PrefetchBudgets.refill_s;
    pub const image_preload_path: []const u8 = image_preloads.path;
    pub const eviction_feature_count = actor.feature_count;
    pub const eviction_hidden_count = actor.hidden_count;
    pub const eviction_action_count = actor.leases.len;
};

/// The enums and flags that are passed as integers. Flags are a packed struct or a namespace of
/// constants, and their name ends in `Flag`.
pub const numbers = struct {
    pub const AccessFlag = abi_types.AccessFlag;
    pub const AttemptOutcome = origin_set.Outcome;
    pub const Balance = load_balancer.Method;
    pub const Breaker = circuit_breaker.CircuitBreaker.State;
    pub const CheckedPageFlag = @FieldType(checked_pages.Page, "flags");
    pub const Failure = upstream_fetch.Failure;
    pub const FetchCommand = abi_types.FetchCommand;
    pub const FetchEventKind = abi_types.FetchEvent;
    pub const Health = origin_set.Health;
    pub const HistoryPart = request_history.Part;
    pub const ImplicitVaryFlag = implicit_vary.SiteFlag;
    pub const ObjectFlag = abi_types.ObjectFlag;
    pub const Outcome = abi_types.Outcome;
    pub const RequestKindFlag = miss_cost.Kind;
    pub const SiteFlag = site_table.Flag;
};

/// The structs that Python reads or writes in bulk, as arrays in their memory layout.
pub const layouts = struct {
    pub const access = abi_types.Access;
    pub const access_text = access_log_ring.Head;
    pub const cache_request = simulator.Request;
    pub const checked_page = checked_pages.Page;
    pub const duration_count = request_history.DurationCount;
    pub const purge_rule = purge.Rule;
    pub const simulator_step = exploration.Step;
    pub const site_counts = @import("c").nc_site_counts;
};

/*
 * Checks the C layout of the engine's structs.
 *
 * `zig build check` compiles this file.
 */
#include "neurocache.h"

#include <assert.h>

static_assert(sizeof(nc_engine_options) == 120, "nc_engine_options");
static_assert(sizeof(nc_header) == 16, "nc_header");
static_assert(sizeof(nc_event) == 168, "nc_event");
static_assert(offsetof(nc_event, hash) == 48, "nc_event.hash");
static_assert(offsetof(nc_event, header_count) == 64, "nc_event.header_count");
static_assert(offsetof(nc_event, kind) == 100, "nc_event.kind");
static_assert(offsetof(nc_event, peer_address) == 108, "nc_event.peer_address");
static_assert(offsetof(nc_event, peer_port) == 124, "nc_event.peer_port");
static_assert(offsetof(nc_event, client_address) == 128, "nc_event.client_address");
static_assert(sizeof(nc_response) == 40, "nc_response");
static_assert(offsetof(nc_response, status) == 36, "nc_response.status");
static_assert(sizeof(nc_access) == 64, "nc_access");
static_assert(offsetof(nc_access, status) == 52, "nc_access.status");
static_assert(sizeof(nc_access_text) == 48, "nc_access_text");
static_assert(sizeof(nc_site_counts) == 20 * 8, "nc_site_counts");
static_assert(sizeof(nc_engine_stats) == 104 * 8, "nc_engine_stats");
static_assert(offsetof(nc_engine_stats, outcomes) == 24 * 8, "nc_engine_stats.outcomes");
static_assert(sizeof(nc_origin_options) == 64, "nc_origin_options");
static_assert(sizeof(nc_origin_stats) == 51 * 8, "nc_origin_stats");
static_assert(sizeof(nc_origin_set_options) == 620, "nc_origin_set_options");
static_assert(sizeof(nc_member_options) == 32, "nc_member_options");
static_assert(sizeof(nc_member_state) == 24, "nc_member_state");
static_assert(sizeof(nc_engine_api) == 47 * sizeof(void *), "nc_engine_api");

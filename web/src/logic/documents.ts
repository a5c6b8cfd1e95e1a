// Made by `python build/admin_api.py` from neuro/admin/documents; not edited by hand.

/** What all nodes use from now on. */
export interface ActiveModel {
  /** empty: none */
  active: string;
}

/** This port. */
export interface Admin {
  address: string;
}

/** What would make more hits. */
export interface Advice {
  /** when it is right */
  text: string;
  /** for the `[[site]]` in the configuration */
  lines: string[];
}

/** Bytes by size and age of objects; each last row and column is for the rest. */
export interface AgeGrid {
  /** upper ends of the rows, bytes */
  sizes: number[];
  /** upper ends of the columns */
  ages_s: number[];
  bytes: number[][];
}

/** A member that cannot go on as it should. */
export interface Alarm {
  node: number;
  kind: string;
}

/** Something that an operator should know of. */
export interface Alert {
  level: "error" | "warning";
  text: string;
  /** shows more, or mends it */
  command: string;
}

/** What the nodes of the group have answered; the others' newest minute is not in it yet. */
export interface Analytics {
  schema_version: number;
  span: string;
  total: Traffic;
  /** all of them, the busiest first; of `node` if one is named */
  sites: TrafficSite[];
  /** all of them; for `site` if one is named */
  nodes: TrafficNode[];
  /** the oldest first; the last one is running */
  points: TrafficPeriod[];
}

/** What is stored, and how often it was of use. */
export interface Cache {
  objects: number;
  /** of their bodies */
  bytes: number;
  /** objects that made room for others */
  evictions: number;
  /** lookups whose body came from the slab without waiting for an origin */
  hits: number;
  /** finished answers to requests that the cache could have answered */
  lookups: number;
  /** null before the first lookup */
  hit_ratio: number | null;
  /** finished answers by what the cache did */
  outcomes: Record<string, number>;
}

/** One that was made about the key. */
export interface CacheEvent {
  at_ms: number;
  cache_status: string;
  reason: string;
  source: string;
  explanation: string;
  status: number | null;
  origin: string | null;
}

/** One that clients are shown; `from` is a file or an authority. */
export interface Certificate {
  names: string[];
  from: string;
  expires_at: string;
  days_left: number;
  expiring_soon: boolean;
}

/** Certificates by which nodes know each other, or are known to etcd. */
export interface CertificateFile {
  file: string;
  expires_at: string;
  days_left: number;
  /** somebody has to renew it now */
  expiring_soon: boolean;
  /** the command for that, where there is one */
  fix: string;
}

/** Of a value; an empty text is none. */
export interface Change {
  path: string;
  old: string;
  new: string;
}

/** What opens one session, once. */
export interface Code {
  code: string;
  valid_s: number;
  read_only: boolean;
}

/** Which session to make a code for. */
export interface CodeRequest {
  /** one that changes nothing */
  read_only?: boolean;
}

/** A code that opens a session. */
export interface CodeUse {
  code: string;
}

/** Who keeps the log that nodes share. */
export interface ControlPlane {
  kind: "raft" | "etcd";
  endpoint?: string;
  error?: string;
}

/** A URL without its query, and what origins did for it. */
export interface Costly {
  name: string;
  /** from requests to the heads of answers, together */
  taken_s: number;
  requests: number;
  /** answers that could be stored, or confirmed what is */
  cacheable: number;
}

/** What a request would get, and by which rule. */
export interface Decision {
  /** as in the access log; REVALIDATE where the origin will decide */
  cache_status: string;
  reason: string;
  source: string;
  explanation: string;
  status?: number | null;
  /** what else happens */
  then?: string | null;
}

/** Between two revisions. */
export interface Difference {
  old: number;
  new: number;
  lines: string[];
}

/** The zone, and this node's name server. */
export interface Dns {
  zone: string;
  is_listening: boolean;
  error: string | null;
  nodes: ZoneNode[];
  /** by `udp`, by `tcp`, and `limited` */
  queries: Record<string, number>;
}

/** Whether this node is out of rotation. */
export interface DrainRequest {
  /** true: no balancer should send anybody here */
  drained: boolean;
}

/** Clients' connections and requests since the start. */
export interface Edge {
  /** where clients connect */
  address: string;
  connections_open: number;
  connections_accepted: number;
  connections_refused: number;
  /** WebSocket connections */
  tunnels_open: number;
  /** valid requests */
  requests: number;
  /** those that wait in Python now */
  requests_in_flight: number;
  /** answered from the slab without Python, 206 and 304 included */
  hits_native: number;
  /** given to Python */
  slow_path: number;
  /** answered with 503 because a bound was reached */
  shed: number;
  bytes_received: number;
  bytes_sent: number;
}

/** Why there is no answer. */
export interface Error {
  code: string;
  error: string;
}

/** One who foresees requests: how often the next was among its first 1, 5 or 10 guesses. */
export interface Expert {
  name: string;
  top1: number;
  top5: number;
  top10: number;
}

/** A supposed request: nothing is fetched, and no limit is counted. */
export interface ExplainRequest {
  /** http://HOST/PATH?QUERY */
  url: string;
  method?: string;
  /** names and values; without Accept-Encoding that of a browser, with an empty one none */
  headers?: ([string, string])[];
  /** its address */
  client?: string;
}

/** What is known about a URL. */
export interface ExplainResponse {
  schema_version: number;
  node: string;
  now: number;
  decision: Decision;
  /** where it would stand, while its origin suffers */
  overload?: string | null;
  /** the fields that were supposed */
  request_headers?: ([string, string])[];
  advice?: Advice | null;
  site: ExplainedSite | null;
  key?: ExplainedKey;
  stored?: StoredObject | null;
  freshness?: Freshness | null;
  filled_from?: string | null;
  /** what became of the last response, and why */
  storability?: CacheEvent | null;
  purge?: ExplainedPurge;
  uncacheable_for_s?: number;
  /** who fetches it, and who waits */
  fetch?: Record<string, unknown>;
  holders?: Holders;
  /** the last decisions about the key but for plain hits */
  events?: CacheEvent[];
}

/** By what the object is found. */
export interface ExplainedKey {
  primary: string;
  /** asks for another answer than the page */
  has_implicit_vary?: boolean;
  parameters_kept?: string[];
  parameters_dropped?: string[];
  selected_by?: SelectingHeader[];
  variants_known?: number;
}

/** Purges that concern the object. */
export interface ExplainedPurge {
  is_soft_purged: boolean;
  recent: RecentPurge[];
}

/** Which rules count. */
export interface ExplainedSite {
  title: string;
  hosts: string[];
  /** what the origin is asked for */
  origin_target: string;
  /** those that are for this path */
  rules: string[];
}

/** Work that ended in an exception which nobody foresaw, in the background or for a client. */
export interface Failures {
  /** since the start */
  count: number;
  /** the kind of exception; the node's log has the rest */
  last: string;
  last_ago_s: number;
}

/** Of fetches ahead. */
export interface FetchQueue {
  waiting: number;
  running: number;
}

/** What to forget: one of these. */
export interface Forget {
  /** the start of URLs, on all nodes: http://HOST/... */
  url_prefix?: string;
  /** an address, on this node */
  client?: string;
}

/** How much was forgotten. */
export interface Forgotten {
  forgotten: number;
  /** false: repeat it, there was no quorum */
  is_replicated?: boolean;
}

/** Whether it may be served, and why. */
export interface Freshness {
  is_fresh: boolean;
  lines: FreshnessTerm[];
}

/** A line of the sums of RFC 9111 sections 4.2.1 and 4.2.3. */
export interface FreshnessTerm {
  name: string;
  value_s: number | null;
  how: string;
}

/** Switches fetches ahead off where they do harm. */
export interface Guardrail {
  is_tripped: boolean;
  windows_left: number;
  trips: number;
  reason: string;
}

/** Rates of the last 5 minutes, hour and day; kept over a restart. */
export interface History {
  schema_version: number;
  columns: string[];
  tiers: Tier[];
}

/** Who has it. */
export interface Holders {
  this_node: boolean;
  peers: string[] | null;
}

/** Where certificates come from. */
export interface Https {
  source: string;
  certificates: Certificate[];
}

/** Something that may change at run time, and who has set it. */
export interface Knob {
  name: string;
  text: string;
  unit: string;
  /** in force; null: off */
  value: number | null;
  /** the operator's own value; null: he leaves it to the node */
  operator: number | null;
  is_off_by_operator: boolean;
  /** by a request of this API; `reset` takes it back */
  set_here: boolean;
  minimum: number;
  maximum: number;
  may_be_off: boolean;
  set_by: "operator" | "baseline" | "learned" | "guardrail";
  since: string;
  reason: string;
}

/** A knob that got another value. */
export interface KnobDecision {
  at: string;
  knob: string;
  from: number | null;
  to: number | null;
  by: string;
  reason: string;
}

/** What to turn. */
export interface KnobRequest {
  /** a number, or "off" */
  set?: Record<string, number | string>;
  /** knobs that the node may turn again */
  reset?: string[];
}

/** A member after a change. */
export interface KnownMember {
  node: number;
  role: "voter" | "learner" | "witness";
  leader: boolean;
  raft_address: string;
  client_address: string;
  /** what its build knows, a group uses what all know; 0: it has not said */
  version: number;
}

/** A model of the group. */
export interface KnownModel {
  /** the start of its name, which is its hash */
  model: string;
  /** all nodes use it, or will once they have it */
  active: boolean;
  /** seconds since 1970 */
  made_s: number;
  size_bytes: number;
  url_count: number;
  /** of its training */
  scores: Record<string, unknown>;
  /** those that have it */
  nodes: string[];
}

/** Who leads now. */
export interface Leader {
  leader: number;
}

/** One who would turn the knobs: tried in turns with the rule, in force if he earns more. */
export interface LearnedPolicy {
  name: string;
  state: string;
  windows: number;
  windows_needed: number;
  differs: number | null;
  /** over the rule, misses a request; null: not known yet */
  gain: number | null;
  /** 95 % bound of the gain */
  lower: number | null;
  upper: number | null;
}

/** How far PPO has learned on from this node's own traffic. */
export interface Learning {
  /** it takes a budget of outdated answers, and `policy.online_learning` */
  is_on: boolean;
  /** that have made the adviser `learned`, also before a restart */
  updates: number;
  /** windows of practice that wait for the next */
  steps: number;
  steps_needed: number;
  /** updates that came to nothing, since the start */
  failures: number;
  /** the last one did; the log says why */
  is_failing: boolean;
}

/** What the dashboard is told every second. */
export interface LiveEvent {
  /** seconds since 1970 */
  now: number;
  /** the last of each resolution of the history */
  points: (number[] | null)[];
  alerts: Alert[];
  status: Status;
  prediction: Prediction;
  overload?: Overload;
  /** null or absent: the node decides nothing */
  policy?: Policy | null;
}

/** A node that gives objects to others. */
export interface LiveNode {
  node: number;
  content_address: string;
  /** permille */
  load: number;
}

/** One finished answer. */
export interface LogLine {
  /** when the request came */
  ts: string;
  client: string | null;
  scheme?: "http" | "https";
  host: string;
  method: string;
  target: string;
  protocol: string;
  status: number;
  /** of the body */
  bytes: number;
  duration_s: number;
  /** the client gave up before the end */
  aborted?: boolean;
  /** what the cache did */
  cache: string;
  reason: string;
  referer: string;
  user_agent: string;
  /** by which most answers are chosen; of credentials and cookies only that there were some */
  headers: ([string, string])[];
}

/** Of the store, as this one knows it; how far others are only their leader knows. */
export interface Member {
  node: number;
  kind: "voter" | "learner" | "witness";
  leader: boolean;
  raft_address: string;
  client_address: string;
  /** what its build knows, a group uses what all know; 0: it has not said */
  version: number;
  progress: string | null;
  match_index: number | null;
  /** entries behind the leader */
  lag: number | null;
  silent_s: number | null;
  link: string | null;
  queue_messages: number;
  queue_bytes: number;
}

/** Who belongs to the group. */
export interface MemberList {
  members: KnownMember[];
}

/** Which member is meant. */
export interface MemberRequest {
  node: number;
}

/** A URL for which a client had an origin asked. */
export interface Missed {
  url: string;
  age_s: number;
  status: number;
  /** the answer could be stored, or confirmed what is */
  is_cacheable: boolean;
}

/** The models of the group, the latest first. */
export interface ModelList {
  /** why this node goes on without the one in use */
  error: string;
  models: KnownModel[];
}

/** Which model is meant. */
export interface ModelRequest {
  /** the start of its name; empty: none, or the one in use */
  model?: string;
}

/** Likely next requests. */
export interface Next {
  fetched: number;
  /** of them, by a 304 */
  confirmed: number;
  /** somebody asked before the answer was there */
  late: number;
  failed: number;
  used: number;
  wasted: number;
  /** visitors who did not wait for an origin */
  saved: number;
  fetched_bytes: number;
  used_bytes: number;
  wasted_bytes: number;
  evaluated?: number;
  experts?: Expert[];
}

/** Objects whose URL contains a text. */
export interface ObjectList {
  schema_version: number;
  scanned: number;
  /** false: there were too many to look at all */
  is_complete: boolean;
  objects: number;
  bytes: number;
  grid: AgeGrid;
  /** the 100 largest */
  rows: ObjectSummary[];
}

/** One that a search found. */
export interface ObjectSummary {
  url: string;
  status: number;
  /** of a file in slices: those that are here */
  bytes: number;
  age_s: number;
  /** 0 or less: it is stale; null: it never will be */
  ttl_s: number | null;
  is_variant: boolean;
}

/** A session that has begun. */
export interface Opened {
  /** the value of `X-NeuroCache-Action` that the cookie needs beside it */
  proof: string;
}

/** A server that is asked for what is not stored. */
export interface Origin {
  url: string;
  /** judged by exchanges of the last half minute */
  health: "ok" | "degraded" | "failing" | "idle";
  /** up, or why nothing is sent */
  state: string;
  weight: number;
  requests: number;
  /** of the connection */
  errors: number;
  errors_5xx: number;
  connections_open: number;
  connections_idle: number;
  first_byte_mean_s: number | null;
}

/** What a request to an origin costs, in visitors' waits. */
export interface OriginCost {
  operator: number;
  now: number;
  /** the origins' latency now, by that when they are at rest */
  slowdown: number;
}

/** Before one origin. */
export interface OriginOverload {
  url: string;
  mode: "auto" | "dry-run" | "off";
  /** null: it does not */
  overloaded_for_s: number | null;
  is_active: boolean;
  /** until an answer begins on a quiet day; null: not known yet */
  baseline_latency_s: number | null;
  /** the same of late */
  latency_s: number | null;
  responses_per_s: number;
  /** requests that it gets at once; null: no line is in force */
  concurrency_limit: number | null;
  in_flight: number;
  waiting: number;
  counts: OverloadCounts;
}

/** What became of one kind of fetches ahead, since the start. */
export interface Outcomes {
  fetched: number;
  /** of them, by a 304 */
  confirmed: number;
  /** somebody asked before the answer was there */
  late: number;
  failed: number;
  used: number;
  wasted: number;
  /** visitors who did not wait for an origin */
  saved: number;
  fetched_bytes: number;
  used_bytes: number;
  wasted_bytes: number;
}

/** Of one node. */
export interface Overload {
  /** clients that it knows from quiet times */
  returning: number;
  origins: OriginOverload[];
}

/** Requests of clients since the start, of the times when the origin suffered. */
export interface OverloadCounts {
  /** came to the line; hits never do */
  requests: number;
  /** got a place after a wait */
  queued: number;
  /** got the page that comes back by itself */
  waiting_page: number;
  /** clients that did, programs too */
  retried: number;
  /** got 503 without a page: of programs, and what belongs to pages */
  shed: number;
  /** of clients that were here before */
  returning: number;
  /** of these: waited for more than a second, or got 503 */
  returning_delayed: number;
  /** where the line only watches: new visitors without a place */
  would_shed: number;
}

/** How pages of a size class are divided. */
export interface PageClass {
  slot_bytes: number;
  slots: number;
}

/** A visit, without the visitor. */
export interface Pattern {
  client: string;
  started_at: string;
  steps: Step[];
}

/** The newest access patterns that are kept, the newest last. */
export interface Patterns {
  sessions: Pattern[];
}

/** What matters to the operator, who is in force, and who has set what. */
export interface Policy {
  schema_version: number;
  goal: "hits" | "bytes" | "latency";
  origin_cost: string;
  cost: OriginCost;
  active: string;
  knobs: Knob[];
  /** the newest first, up to 200 */
  decisions: KnobDecision[];
  reward?: Reward;
  learned_policies?: LearnedPolicy[];
  guardrail?: Guardrail;
  stale?: Stale;
  learning?: Learning;
}

/** What is fetched ahead, what came of it, and what it may cost now. */
export interface Prediction {
  /** false: there is nothing else */
  enabled: boolean;
  threshold?: number;
  /** what is left of each budget, 0 to 1 */
  budgets?: Record<string, number>;
  refresh?: Refresh;
  next?: Next;
  requests?: RequestCounts;
  /** what pages name and browsers will ask for */
  subresources?: Outcomes;
  /** next segments and pages, by name or number */
  sequences?: Outcomes;
  queue?: FetchQueue;
}

/** How far the group is, by ids of nodes. */
export interface PurgeNodes {
  applied: number[];
  pending: number[];
  down: number[];
}

/** A purge that is in force, or what it would do. */
export interface PurgeReport {
  /** its number in the group; null without one */
  sequence: number | null;
  nodes: PurgeNodes | null;
  soft: boolean;
  dry_run: boolean;
  /** of this node, variants one by one; null: still being counted */
  objects: number | null;
  bytes: number | null;
  sample: string[];
}

/** What to purge: at least one thing, at most 1,000. */
export interface PurgeRequest {
  /** URLs, each with all its variants */
  urls?: string[];
  /** URLs that what is meant begins with, byte for byte */
  prefixes?: string[];
  /** hosts; one without a port is meant on every port */
  hosts?: string[];
  /** tags from Surrogate-Key or Cache-Tag, byte for byte */
  tags?: string[];
  /** everything that came from an origin */
  all?: boolean;
  /** stale instead of gone */
  soft?: boolean;
  /** nothing is changed */
  dry_run?: boolean;
}

/** A configuration for all nodes. */
export interface PushRequest {
  /** TOML: sites, `[https]`, `[origin]`, `[cache]`, `[policy]` */
  text: string;
  /** what faults call it */
  name?: string;
  /** Base64, by their names in the text; others stay as they are */
  files?: Record<string, string>;
  /** refused unless this revision is still the one in force */
  base?: number;
  note?: string;
  /** for how long one node tries it first; 30 */
  canary_s?: number;
  dry_run?: boolean;
}

/** A revision that is on its way. */
export interface Pushed {
  /** 0: a dry run, or nothing has changed */
  number: number;
  /** what it changes */
  lines: string[];
  /** what would become of this node's last requests */
  replay: string[];
}

/** A URL or a host, and how much it was asked for. */
export interface Ranked {
  name: string;
  requests: number;
  hits: number;
  bytes: number;
}

/** Whether traffic should come. */
export interface Readiness {
  ready: boolean;
  /** stable words, see below */
  reasons: string[];
  /** what is missing although traffic may come */
  warnings?: string[];
}

/** What the words of the cache mean. */
export interface Reasons {
  /** the word in the access log, and a sentence */
  reasons: Record<string, string>;
}

/** One that struck the object. */
export interface RecentPurge {
  at: number;
  soft: boolean;
  by: string;
}

/** Objects renewed before they end. */
export interface Refresh {
  fetched: number;
  /** of them, by a 304 */
  confirmed: number;
  /** somebody asked before the answer was there */
  late: number;
  failed: number;
  used: number;
  wasted: number;
  /** visitors who did not wait for an origin */
  saved: number;
  fetched_bytes: number;
  used_bytes: number;
  wasted_bytes: number;
  /** objects watched */
  followed: number;
  /** of renewals that brought another body */
  changed_share: number;
  /** that an object is asked for again, by requests in this lifetime and in the one before */
  probabilities: number[][];
}

/** What a reload did, or would do. */
export interface Reload {
  applied: boolean;
  changes: Change[];
  /** paths that changed and wait for one */
  needs_restart: string[];
  /** why nothing was changed */
  errors: string[];
  /** what is set for nothing */
  warnings: string[];
}

/** How many requests next pages were learned from since the start, and why not the others. */
export interface RequestCounts {
  learned: number;
  /** with one that may mean a login */
  cookie: number;
  bot: number;
  /** no GET of a site, or with credentials or a signature */
  ineligible: number;
  /** the answer is no whole response in the shared cache */
  not_stored: number;
  /** with signs of a secret, excluded, or gone from the cache */
  private_url: number;
  /** under load fewer clients are looked at */
  too_many: number;
}

/** What has been found so far of the objects of the last run. */
export interface Restoring {
  objects: number;
  bytes: number;
}

/** A node that is there. */
export interface RevisionNode {
  node: number;
  revision: number;
  /** why it cannot run the one in force */
  error: string;
}

/** What became of a revision. */
export interface RevisionRow {
  number: number;
  state: "active" | "rolling_out" | "superseded" | "aborted";
  /** when it was pushed, in seconds since 1970 */
  at: number;
  /** where */
  node: number;
  note: string;
  canary_s: number;
  /** why it was given up, or what tasting has shown */
  decision: string;
}

/** Which configuration for all this node runs. */
export interface RevisionStatus {
  /** 0: none of the group's yet */
  revision: number;
  is_canary: boolean;
  /** why it cannot run the one in force */
  error: string | null;
}

/** One revision. */
export interface RevisionText {
  number: number;
  text: string;
  /** the names of those that it has brought along */
  files: string[];
}

/** The configuration for all nodes. */
export interface Revisions {
  /** the revision in force; 0: none yet */
  stable: number;
  /** the one on its way; 0: none */
  next: number;
  step: "" | "check" | "canary";
  canary_node: number;
  canary_elapsed_s: number;
  /** the newest first */
  revisions: RevisionRow[];
  nodes: RevisionNode[];
  /** nodes with a configuration of their own, or an older build */
  unmanaged_nodes: number[];
  /** what the newest one makes of the last requests of all nodes */
  replay: string[];
}

/** What fetches ahead of clients have earned since the start, in misses of visitors. */
export interface Reward {
  windows: number;
  requests: number;
  saved: number;
  unused: number;
  /** requests that origins would not have got without them */
  extra: number;
  total: number;
  total_ms: number;
  per_request: number | null;
  /** per request, of the latest windows, oldest first */
  latest: number[];
}

/** Where to go back to. */
export interface RollbackRequest {
  /** 0: the revision before */
  to?: number;
  /** instead: gives up this one, if it is still on its way */
  stop?: number;
  /** else the sites that change are purged */
  keep_cache?: boolean;
}

/** A field by which variants differ. */
export interface SelectingHeader {
  name: string;
  /** in its normal form */
  value: string | null;
  because: string;
}

/** What whoever asks may do. */
export interface Session {
  can_read: boolean;
  /** purge, and turn knobs */
  can_purge: boolean;
  /** change the group */
  can_operate: boolean;
  is_local: boolean;
}

/** A value in force. */
export interface Setting {
  path: string;
  /** credentials are hidden */
  value: string;
  /** what set it */
  source: string;
  /** what it is for */
  text: string;
  /** a reload changes it */
  is_live: boolean;
}

/** The configuration in force. */
export interface Settings {
  schema_version: number;
  settings: Setting[];
}

/** What the nodes of a group know of each other's objects. */
export interface Shared {
  control_plane: ControlPlane;
  epoch: number;
  nodes: LiveNode[];
  /** objects known, of all nodes */
  entries: number;
  entry_bytes: number;
  purge_position: number;
  purge_last: number;
  /** older objects wait for purges of the group */
  purge_catchup: boolean;
  pending: number;
  counts: Record<string, number>;
}

/** One model with what it knows. */
export interface ShownModel {
  /** the start of its name, which is its hash */
  model: string;
  /** all nodes use it, or will once they have it */
  active: boolean;
  /** seconds since 1970 */
  made_s: number;
  size_bytes: number;
  url_count: number;
  /** of its training */
  scores: Record<string, unknown>;
  /** those that have it */
  nodes: string[];
  /** of its training */
  report: Record<string, unknown>;
  urls: string[];
}

/** One that is in force. */
export interface Site {
  schema_version: number;
  name: string;
  /** as they are configured, with their `*` */
  hosts: string[];
  /** as the status document calls them; other sites may share them */
  origins: string[];
}

/** Objects of about one size, which share pages. */
export interface SizeClass {
  slot_bytes: number;
  page_count: number;
  slots_total: number;
  slots_live: number;
  /** of objects in its slots, without what is left of each slot */
  bytes_requested: number;
  evictions: number;
}

/** The room for objects: a file, of which all or a part is in memory. */
export interface Slab {
  /** the file's size */
  arena_bytes: number;
  /** of it that may be in memory */
  memory_bytes_max: number;
  /** that are */
  memory_bytes: number;
  /** of those: heads and small bodies, which stay there */
  head_bytes: number;
  /** of the last minute's reads; null where few were */
  disk_read_mean_s: number | null;
  /** null once the scan after a start has ended */
  restoring: Restoring | null;
  warnings: Warning[];
  /** of 1 MiB each */
  pages_total: number;
  pages_free: number;
  /** of eviction, and its settings in force */
  policy: Record<string, unknown>;
  /** those that own pages */
  size_classes: SizeClass[];
}

/** The slab's map, some pages of it. */
export interface SlabPages {
  schema_version: number;
  page_bytes: number;
  size_classes: PageClass[];
  first: number;
  /** where to go on; null at the end */
  next: number | null;
  /** index of its size class (null: free, or page 0, the superblock), slots taken, and 1 while the page is on its way to another class */
  pages: ([number | null, number, number])[];
}

/** What budgets of outdated answers have brought, and what one would where none is set. */
export interface Stale {
  active: StaleTally;
  projected: StaleTally;
  projected_one_in: number;
  /** those that spare most, up to 20 */
  budgets: StaleBudget[];
}

/** Of a site, or of some of its paths. */
export interface StaleBudget {
  /** that the budget is for, since it was set */
  requests: number;
  /** of these, got an expired copy and did not wait */
  served_stale: number;
  /** of these, the renewal found unchanged */
  confirmed: number;
  /** and changed; the rest is not known */
  outdated: number;
  site: string;
  /** its place among `[[site.stale]]`, from 1; 0: all other paths */
  rule: number;
  /** else the counts say what it would have brought */
  is_active: boolean;
  /** one answer in so many may be outdated */
  one_in: number;
}

/** Answers from copies that had expired, by a budget of outdated ones. */
export interface StaleTally {
  /** that the budget is for, since it was set */
  requests: number;
  /** of these, got an expired copy and did not wait */
  served_stale: number;
  /** of these, the renewal found unchanged */
  confirmed: number;
  /** and changed; the rest is not known */
  outdated: number;
}

/** A node, now. New members may come at any time; `schema_version` changes when one goes. */
export interface Status {
  schema_version: number;
  id: string;
  version: string;
  started_at: string;
  uptime_s: number;
  ready: boolean;
  /** why not, as /readyz says */
  reasons: string[];
  failures?: Failures | null;
  edge: Edge;
  https?: Https | null;
  /** null without a zone */
  dns?: Dns | null;
  site_count?: number;
  /** of the group */
  certificates: CertificateFile[];
  admin: Admin;
  cache: Cache;
  slab: Slab;
  origins: Origin[];
  /** null without the store */
  store: Store | null;
  /** null without a group */
  shared: Shared | null;
  /** null with a configuration of its own */
  revision?: RevisionStatus | null;
}

/** A page of a visit. */
export interface Step {
  url: string;
  after_s: number;
}

/** One member, seen by itself. */
export interface Store {
  cluster_id: string;
  node: number;
  incarnation: number;
  ready: boolean;
  reasons: string[];
  /** what the group uses; it rises once every member knows more */
  version: number;
  role: string;
  votes: boolean;
  term: number;
  /** 0: none is known */
  leader: number;
  leader_address: string;
  first_index: number;
  last_index: number;
  commit_index: number;
  applied_index: number;
  state_hash: string;
  revision: number;
  keys: number;
  bytes: number;
  leases: number;
  sessions: number;
  alarms: Alarm[];
  snapshot: StoreSnapshot;
  disk: StoreDisk;
  queues: StoreQueues;
  counts: StoreCounts;
  /** changes of the leader that this member saw, up to 100 */
  terms: TermChange[];
  members: Member[];
}

/** Since the start. */
export interface StoreCounts {
  commands: number;
  reads: number;
  leader_changes: number;
  restores: number;
  messages_sent: number;
  messages_lost: number;
  channels_refused: number;
  snapshots_delivered: number;
  snapshots_failed: number;
}

/** Where the log lies. */
export interface StoreDisk {
  free_bytes: number;
  wal_bytes: number;
  segments: number;
  syncs: number;
  sync_p50_s: number;
  sync_p99_s: number;
}

/** What waits. */
export interface StoreQueues {
  commands: number;
  command_bytes: number;
  uncommitted: number;
  unapplied: number;
  /** connections */
  clients: number;
}

/** The last one that was taken. */
export interface StoreSnapshot {
  index: number;
  bytes: number;
  age_s: number | null;
}

/** What is stored for this request. */
export interface StoredObject {
  status: number;
  bytes: number | null;
  age_s: number;
  /** seconds since 1970 */
  filled_at: number;
  tags: string[];
  flags: string[];
  headers: ([string, string])[];
  is_filling: boolean;
}

/** Where visitors go from a URL. */
export interface Successor {
  url: string;
  /** visits that were seen, older ones count for less */
  sessions: number;
  /** of the visits */
  share: number;
  /** whether it is stored */
  state?: string;
}

/** Where visitors of a URL go next. */
export interface Successors {
  url: string;
  successors: Successor[];
}

/** Another leader, or none. */
export interface TermChange {
  /** seconds since 1970 */
  at: number;
  term: number;
  /** 0: none */
  leader: number;
}

/** Points of one length. */
export interface Tier {
  interval_s: number;
  /** oldest first, a figure for each column */
  points: number[][];
}

/** What was asked for most in the last minutes, by a sample; the sums are of all sites. */
export interface Top {
  schema_version: number;
  seconds: number;
  requests: number;
  hits: number;
  bytes: number;
  /** answers that cannot be told apart */
  unnamed: number;
  urls: Ranked[];
  hosts: Ranked[];
  /** what took most of the origins' time, exact */
  costly: Costly[];
  /** the last misses, the newest first */
  missed: Missed[];
}

/** Finished answers. */
export interface Traffic {
  requests: number;
  /** of bodies */
  bytes: number;
  hits: number;
  /** answers that the cache could have given */
  lookups: number;
  status_2xx: number;
  status_3xx: number;
  status_4xx: number;
  status_5xx: number;
  /** from the request's head to the last byte */
  mean_s: number | null;
  /** answers below 1, 4, 16, 64, 256 and 1,024 ms, and the others */
  durations: number[];
}

/** Those of one node. */
export interface TrafficNode {
  requests: number;
  /** of bodies */
  bytes: number;
  hits: number;
  /** answers that the cache could have given */
  lookups: number;
  status_2xx: number;
  status_3xx: number;
  status_4xx: number;
  status_5xx: number;
  /** from the request's head to the last byte */
  mean_s: number | null;
  /** answers below 1, 4, 16, 64, 256 and 1,024 ms, and the others */
  durations: number[];
  node: number;
}

/** Those of a minute, an hour, or a day or month of UTC. */
export interface TrafficPeriod {
  requests: number;
  /** of bodies */
  bytes: number;
  hits: number;
  /** answers that the cache could have given */
  lookups: number;
  status_2xx: number;
  status_3xx: number;
  status_4xx: number;
  status_5xx: number;
  /** from the request's head to the last byte */
  mean_s: number | null;
  /** answers below 1, 4, 16, 64, 256 and 1,024 ms, and the others */
  durations: number[];
  /** its start, in seconds since 1970 */
  time: number;
}

/** Those of one site. */
export interface TrafficSite {
  requests: number;
  /** of bodies */
  bytes: number;
  hits: number;
  /** answers that the cache could have given */
  lookups: number;
  status_2xx: number;
  status_3xx: number;
  status_4xx: number;
  status_5xx: number;
  /** from the request's head to the last byte */
  mean_s: number | null;
  /** answers below 1, 4, 16, 64, 256 and 1,024 ms, and the others */
  durations: number[];
  /** empty: of no site in force, or of sites that are too quiet to be kept */
  name: string;
}

/** A warning about memory or disk. */
export interface Warning {
  /** as among the warnings of /readyz */
  code: string;
  text: string;
  fix: string;
}

/** An adviser as it is kept in a file. */
export interface WeightsFile {
  format: string;
  name: string;
  /** by what, and from what */
  made: Record<string, string | number>;
  /** of each input, in training */
  means: number[];
  deviations: number[];
  layers: WeightsLayer[];
}

/** Of an adviser's network. */
export interface WeightsLayer {
  /** a row for each output */
  weights: number[][];
  biases: number[];
}

/** A node as the zone has it. */
export interface ZoneNode {
  node: number;
  name: string;
  addresses: string[];
  region: string | null;
  /** it is named as a name server of the zone */
  is_server: boolean;
  /** `live`; `silent`: no lease; `unready`; `unreached` by its neighbours */
  state: string;
}

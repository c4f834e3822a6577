// What ops/src/observe/ui/api.rs answers. monitor.proto and networks.proto explain the fields.

export interface Fleet {
  at_us: number;
  health: Health;
  nodes: Node[];
  history: Traffic[];
  /** Distinct keys. */
  clients: number | null;
  notes: Record<"code" | "message", string>[];
  /** In the words of the commands: see ops/src/observe/advice.rs. */
  advice: Record<"restrict_admission" | "no_link" | "silent_relay" | "order_unknown", string>;
}

export interface Health {
  state: string;
  findings: Finding[];
  view_of: string;
  leader: string;
  quorum: boolean;
  voters: number;
  voters_may_fail: number;
  feature_level: number;
  map_links: MapLink[];
}

export interface MapLink extends Record<"network" | "token" | "address" | "server" | "state" | "served", string> {
  failover: boolean;
  failover_map: boolean;
  no_failover_because: string;
  no_working_entry: boolean;
  silent: string[];
}

export type Finding = Record<"code" | "severity" | "node" | "message" | "cause" | "remedy", string>;

export interface Node {
  id: string;
  name: string;
  version: string;
  region: Region | null;
  host_name: string;
  role: string;
  state: string;
  verdict: string;
  lease: { since_us: number; reason: string } | null;
  stats: NodeStats | null;
  unanswered: string;
}

export interface Region {
  code: string;
  name: string;
  latitude: number | null;
  longitude: number | null;
}

export interface NodeStats {
  uptime_ms: number;
  traffic: Traffic | null;
  certificate: { expires_us: number; fault: string } | null;
  links: { node_id: string; up: boolean; rtt_us: number; error: string }[];
  probes: Probe[];
  open: boolean;
}

export interface Probe {
  node_id: string;
  at_us: number;
  code: string;
  detail: string;
  rtt_us: number;
}

export interface Traffic {
  at_us: number;
  clients: number;
  in_bytes_per_second: number;
  out_bytes_per_second: number;
  mesh_bytes_per_second: number;
  packets_per_second: number;
  drops_per_second: number;
}

export type Unanswered = Record<"node" | "why", string>;

export interface Diagnosis extends Record<"key" | "name" | "user" | "network", string> {
  answers: Record<"cause" | "message" | "next_step", string>[];
}

export interface ClientPage {
  clients: Client[];
  total: number;
  unanswered: Unanswered[];
  /** For each reason among the clients' drops. */
  drop_causes: Record<string, string>;
}

export interface Client extends Record<"key" | "name" | "user" | "network" | "node" | "remote" | "software", string> {
  home: boolean;
  connected_us: number;
  sent_bytes: number;
  received_bytes: number;
  sent_bytes_per_second: number;
  received_bytes_per_second: number;
  rtt_us: number;
  queue_delay_us: number;
  queued_bytes: number;
  drops_to: Record<string, number>;
  drops_from: Record<string, number>;
  displacement: { from_node: string; region_id: number } | null;
}

export interface RefusalPage {
  refusals: Refusal[];
  total: number;
  unanswered: Unanswered[];
}

export interface Refusal extends Record<"key" | "name" | "network" | "node" | "remote" | "reason" | "cause", string> {
  attempts: number;
  last_us: number;
}

/** A node of a DERP map. */
export interface Relay extends Partial<Record<"HostName" | "CertName" | "IPv4" | "IPv6", string>> {
  RegionID: number;
  DERPPort?: number;
  STUNPort?: number;
  STUNOnly?: boolean;
}

export interface Trace {
  from: TraceEnd;
  to: TraceEnd;
  start: string;
  hops: Record<"node_id" | "role" | "action" | "drop_reason" | "why", string>[];
  delivered: boolean;
  unanswered: { node_id: string; why: string } | null;
}

export interface TraceEnd {
  key: string;
  connection: Client | null;
}

export interface Event extends Record<"origin" | "kind" | "severity" | "code" | "node" | "message" | "operator", string> {
  sequence: number;
  at_us: number;
}

export interface Usage {
  rows: UsageRow[];
  total: number;
  sent_bytes: number;
  received_bytes: number;
  unanswered: Unanswered[];
}

/** It has only the fields of its grouping. */
export interface UsageRow extends Partial<Record<"node" | "network" | "protocol" | "user" | "machine" | "id", string>> {
  sent_bytes: number;
  received_bytes: number;
}

export interface Budget {
  node: string;
  state: string;
  limit_bytes: number;
  used_bytes: number;
  forecast_bytes: number;
  reset_day: number;
}

/** The props of every view. */
export interface ViewProps {
  fleet: Fleet;
  params: URLSearchParams;
}

/** How a state is shown: each tone has its own icon as well as its own colour. */
export type Tone = "ok" | "warning" | "failure" | "maintenance" | "info";

export type Content = import("preact").ComponentChildren;

declare global {
  /** The published bundle of topojson-client is not a module. */
  const topojson: typeof import("topojson-client");
}

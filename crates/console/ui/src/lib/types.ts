// The responses of the console's API. Those with snake_case fields are the `--json` output of `ottla` commands.

/** A 64-bit integer: a string if it is beyond `Number.MAX_SAFE_INTEGER`. */
export type Int = number | string;

export interface Failure {
  exit: string;
  message: string;
  hint: string | null;
}

export interface CommandOutput<T> {
  result: T;
  messages: string[];
  warnings: string[];
  errors: Failure[];
}

export interface Session {
  signedIn: true;
  clusterName: string | null;
  user: string | null;
  canSignOut: boolean;
  readOnly: boolean;
  brokers: string;
  hasSchemaRegistry: boolean;
  version: string;
}

export interface SignedOut {
  signedIn: false;
  clusterName: string | null;
  /** Empty if the console asks for an access code. */
  mechanisms: string[];
}

export interface Cluster {
  id: string | null;
  ottla: boolean;
}

export interface HealthFinding {
  problem: string;
  severity: "warning" | "failed";
  detail: string;
  advice: string;
  affected: string[];
  detail_names_affected: boolean;
  /** For a symptom, the `problem` of the closest earlier finding that has no cause. */
  cause: string | null;
  check: string;
}

export interface Unchecked {
  check: string;
  reason: "not_permitted" | "not_ready" | "unknown";
  detail: string;
}

export interface Health {
  healthy: boolean;
  brokers: number;
  serving_brokers: number;
  topics: number;
  partitions: number;
  moving: number;
  findings: HealthFinding[];
  advisories: HealthFinding[];
  unchecked: Unchecked[];
}

export interface Broker {
  id: number;
  address: string;
  rack: string | null;
  fenced: boolean;
  leaders: number;
  replicas: number;
  lagging: number;
  draining: boolean;
  maintenance: boolean;
}

export interface Disk {
  broker: number;
  path: string;
  totalBytes: number | null;
  usableBytes: number | null;
  error: string | null;
}

export interface Quorum {
  leader: number | null;
  leader_epoch: number | null;
  high_watermark: Int | null;
  replicas: { id: number; directory: string; role: string; log_end_offset: Int | null; lag: Int | null }[];
}

export interface TopicSummary {
  name: string;
  internal: boolean;
  partitions: number;
  replicas: number;
  offline: number;
  underReplicated: number;
  records: Int | null;
  end: Int | null;
  bytes: number | null;
}

export interface Topics {
  atMs: number;
  topics: TopicSummary[];
  errors: Failure[];
}

export interface Partition {
  partition: number;
  leader: number | null;
  replicas: number[];
  isr: number[];
  start: Int | null;
  end: Int | null;
  bytes: number | null;
}

export interface Topic {
  atMs: number;
  id: string;
  internal: boolean;
  /** Whether it has records in remote storage. */
  tiered: boolean;
  partitions: Partition[];
  errors: Failure[];
}

/** A row of `ottla tier status`. */
export interface TieredPartition {
  partition: number;
  start_offset: Int | null;
  local_start_offset: Int | null;
  last_copied_offset: Int | null;
  end_offset: Int | null;
  remote_segments: number;
  missing_offsets: Int;
  remote_bytes: number;
}

export interface GroupOffset {
  group: string;
  state: string;
  topic: string;
  partition: number;
  /** Null if the partition is assigned, but the group has not committed in it. */
  committed: Int | null;
  end: Int | null;
}

export interface GroupOffsets {
  offsets: GroupOffset[];
  unchecked: number;
  errors: Failure[];
}

export interface Config {
  name: string;
  value: string | null;
  source: string;
  read_only: boolean;
  sensitive: boolean;
  documentation?: string;
}

export interface Payload {
  format: "null" | "text" | "json" | "hex" | "integer" | "internal" | "avro" | "protobuf";
  text: string;
  truncated: boolean;
  bytes: number;
  /** A number, or a GUID from a header. */
  schemaId: number | string | null;
  error: string | null;
}

export interface Batch {
  transaction: "committed" | "aborted" | "uncommitted" | null;
  producerId: Int | null;
  producerEpoch: number | null;
  compression: string | null;
}

export interface KafkaRecord {
  partition: number;
  offset: Int;
  timestamp: Int;
  key: Payload;
  value: Payload;
  headerCount: number;
  headers: [Payload, Payload][];
  batch: Batch;
  /** The values of the list's extra columns. */
  cells: (string | null)[];
}

export interface ScanPage<T> {
  records: T[];
  cursor: string | null;
  ends: string | null;
  scannedOffsets: Int;
  remainingOffsets: Int;
  fetchedBytes: number;
  warnings: string[];
  /** Why the scan cannot continue at the moment. */
  waiting: string | null;
}

export interface Member {
  id: string;
  instance_id: string | null;
  client_id: string;
  host: string;
  partitions: number;
  assignment: Record<string, number[]>;
  process?: string;
  active_tasks?: string[];
  standby_tasks?: string[];
}

export interface GroupPartition {
  topic: string;
  partition: number;
  committed: Int | null;
  /** The log start offset. */
  start: Int | null;
  end: Int | null;
  lag: Int | null;
  /** Whether the user may not describe the topic. */
  denied: boolean;
  lag_seconds?: number;
  /** For how long the console has seen the group at this offset with records left. */
  stalled_seconds?: number;
  client_id: string | null;
}

export interface InFlight {
  topic: string;
  partition: number;
  records: number;
  oldest: Int;
  deliveries: number;
  client_id: string | null;
}

export interface Group {
  group: string;
  state: string;
  protocol: string;
  assignor: string;
  coordinator: number;
  members: Member[];
  offsets: GroupPartition[];
  /** Null if the lag of a partition is unknown. */
  total_lag: Int | null;
  known_lag: Int;
  in_flight?: InFlight[];
}

/** The time, the lag in records, and the lag in seconds. */
export type LagSample = [number, Int | null, number | null];

export interface GroupView {
  atMs: number;
  group: Group;
  history: LagSample[] | null;
}

export interface GroupEvent {
  atMs: number;
  group: string;
  change: string;
  member: string | null;
  why: string | null;
}

export interface OpenTransaction {
  topic: string;
  partition: number;
  from_offset: Int;
  producer_id: Int;
  transactional_id: string | null;
  silent_for_seconds: number;
  open_for_seconds: number | null;
  hangs: boolean;
  /** Whether it may belong to a transactional id that the user may not describe. */
  not_permitted: boolean;
}

export interface Connection {
  clientId: string;
  softwareName: string;
  softwareVersion: string;
  address: string;
  listener: string;
  principal: string | null;
  connectedSeconds: number;
  receivedBytes: number;
  sentBytes: number;
  throttledMs: number;
  apis: { name: string; versions: number[] }[];
}

export interface QuotaUsage {
  quota: string;
  user: string;
  clientId: string;
  limit: number;
  rate: number;
  throttledMs: number;
}

export interface Quota {
  entity: string;
  quota: string;
  limit: number;
  components: Record<string, string | null>;
}

/** The median and the 99th percentile, in microseconds. */
export type Latency = [number, number] | null;

export interface Traffic {
  intervalMs: number;
  rangeMs: [number, number] | null;
  /** The time; bytes in, bytes out and records in per second; produce and fetch latency. Idle intervals are absent. */
  samples: [number, number, number, number, Latency, Latency][];
}

export interface Rows<T> {
  total: number;
  rows: T[];
}

/** One status page from each broker; a Kafka broker's is null. */
export interface Status<T> {
  atMs: number;
  brokers: { broker: number; page: T | null }[];
  errors: Failure[];
}

export interface Acl {
  principal: string;
  permission: string;
  operation: string;
  resourceType: string;
  patternType: string;
  resource: string;
  host: string;
}

export interface MirrorPartition {
  topic: string;
  partition: number;
  state: "copying" | "verifying" | "waiting" | "paused" | "stopped" | "promoted" | "unknown";
  high_watermark: Int;
  source_end: Int | null;
  lag_ms: number;
  lost_offsets: Int;
}

export interface MirrorTopic {
  topic: string;
  is_promoted: boolean;
  partitions: MirrorPartition[];
}

export interface Mirror {
  name: string;
  source: string;
  state: "active" | "paused" | "promoted";
  topics: MirrorTopic[];
  sync: { offsets_age_ms: number | null; groups: Record<string, { state: "synced" | "moved" | "failed" }> } | null;
  problems: string[];
  warnings: string[];
}

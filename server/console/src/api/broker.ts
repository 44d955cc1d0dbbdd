// The fields of the broker's responses that the console uses. /openapi.json describes them.

export interface ClusterNode {
  node_id: string;
  disk_id: string;
  address: string;
  http_address: string;
  kafka_address: string | null;
  zone: string;
  state: string;
  down_since: string | null;
  leaving: string | null;
  role: string;
  partitions: number;
  leads: number;
}

export interface Cluster {
  cluster_id: string | null;
  node_id: string;
  leader: string | null;
  nodes: ClusterNode[];
  partitions: {
    count: number;
    internal?: number;
    leaderless: number;
    leaderless_partitions: string[];
    lost: number;
    lost_partitions: string[];
    under_replicated: number;
    under_replicated_partitions: string[];
    unwritable: number;
    unwritable_partitions: string[];
  };
}

export interface Listener {
  protocol: string;
  address: string;
  tls: boolean;
}

export interface NodeStatus {
  node_id: string;
  listeners: Listener[];
}

export interface Finding {
  code: string;
  status: string;
  subject: string;
  detail: string;
}

export interface Incident {
  code: string;
  status: string;
  cause: string;
  effect: string | null;
  remedy: string | null;
  symptoms: Finding[];
}

export interface Health {
  status: string;
  version: string;
  findings: Finding[];
  incidents: Incident[];
  /** Nodes of release 0.3.0 send neither of these. */
  risks?: FailureRisk[];
  partitions_outside_copysets?: number | null;
}

/** The consequences of a kind of failure. Chances are from 0 to 1. */
export interface FailureRisk {
  failure: string;
  failed_nodes: number;
  any_partition_lost: number;
  any_coordinator_lost: number;
  quorum_lost: number;
  too_few_nodes: number;
  mean_lost_partitions: number;
  worst_lost_partitions: number;
  sampled: boolean;
}

export interface TopicSummary {
  name: string;
  message_count: number | null;
  subscriber_count: number;
  nodes: string[];
  storage_tier: string;
  partitions: number;
  size_bytes?: number | null;
  /** Set if the topic's settings name one. */
  dead_letter_topic?: string;
}

export interface TopicList {
  topics: TopicSummary[];
}

export interface AutoSplit {
  min_partitions: number;
  max_partitions: number;
  split_messages_per_second: number;
  split_bytes_per_second: number;
  sustain: number;
  merge_after: number;
}

export interface TopicConfig {
  partitions: number;
  replication: number;
  min_in_sync: number | null;
  durability: string;
  retention: number | null;
  retention_bytes: number | null;
  ttl: number | null;
  max_message_bytes: number | null;
  dead_letter_topic: string | null;
  compaction: boolean;
  compression?: string;
  tier: string | null;
  routing: "range" | "modulo";
  auto_split: AutoSplit | false;
  schema?: { subject: string } | null;
  warnings?: string[];
}

export interface KeyRange {
  first: string;
  last: string;
}

export interface Partition {
  partition: number;
  id: number;
  leader: string | null;
  replicas: string[];
  in_sync: string[];
  frozen: boolean;
  serving: boolean;
  start_offset: number | null;
  end_offset: number | null;
  message_count: number | null;
  bytes: number | null;
  damaged: string | null;
  key_range: KeyRange | null;
  hot: boolean;
}

export interface Topic {
  name: string;
  config: TopicConfig;
  replication_in_effect: number;
  dead_letter_owner?: string;
  dead_letter_paused?: string;
  read_only?: "mirrored" | "sealed";
  message_count: number | null;
  subscribers: string[];
  storage_tier: string;
  partitions: Partition[];
  moves: { from: number; to: number; key_range: KeyRange }[];
}

/** The fields that a subscription and a consumer group have in common. */
export interface SubscriptionSettings {
  id: string;
  topics: string[];
  from: string;
  ack_wait: number;
  max_deliver: number;
  backoff: number[];
  expires: number | null;
  filter?: object | null;
  matched: string[];
}

export interface Subscription extends SubscriptionSettings {
  /** `true` for a consumer group, and the group's id for one of its members. */
  group?: true | string;
  pending: number | null;
  in_flight: number | null;
}

export interface SubscriptionList {
  subscriptions: Subscription[];
}

export interface Header {
  name: string;
  value?: string | null;
  value_base64?: string;
}

export interface Message {
  id: string | null;
  partition: number;
  offset: number;
  key: string | null;
  key_base64?: string;
  payload?: string | null;
  payload_base64?: string;
  content_type: string | null;
  headers: Record<string, string>;
  header_list?: Header[];
  create_time?: string;
  create_time_ms?: number;
  timestamp: string;
  expires_at?: string;
  deliver_at?: string;
  priority?: number;
  producer?: string;
  sequence?: number;
  schema_id?: number;
  /** The payload, decoded by its schema. The reader replaces the value with its JSON text. */
  decoded?: string;
  decode_error?: string;
}

export interface Fetched {
  messages: Message[];
  next_offset: number;
  start_offset: number;
  end_offset: number;
}

interface TierUsage {
  enabled: boolean;
  message_count: number;
  used_bytes: number;
  topics: number;
}

export interface StorageUsage {
  node_id: string;
  memory: TierUsage;
  disk: TierUsage;
  cloud: TierUsage;
  segment_files: {
    count: number;
    bytes: number;
    live_bytes: number;
    written_bytes: number;
    cleaned_bytes: number;
  };
}

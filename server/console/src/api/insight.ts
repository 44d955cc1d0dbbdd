// The responses of /health/metrics and /ai/*. A value that a node does not know is null.

export type Value = number | null;

export interface Coverage {
  partial?: boolean;
  missing_nodes?: string[];
}

export type Metric =
  | "message_rate"
  | "byte_rate"
  | "delivery_rate"
  | "ack_rate"
  | "backlog"
  | "cpu"
  | "memory"
  | "disk"
  | "network";

export interface NodeMetrics extends Partial<Record<Metric, Value>> {
  node: string;
  connections: Value;
  cpu_cores: Value[];
  memory_total_bytes: Value;
  memory_used_bytes: Value;
  internal_message_rate?: Value;
  internal_byte_rate?: Value;
  cross_zone_byte_rate?: Value;
  host_cpu?: Value;
  host_network?: Value;
  process?: {
    cpu_used_cores: Value;
    cpu_allowed_cores: Value;
    memory_used_bytes: Value;
    memory_allowed_bytes: Value;
  } | null;
  packets?: { interface: string; received_rate: number; sent_rate: number }[] | null;
  tcp?: { states: Record<string, number>; retransmit_rate: Value } | null;
  disks: {
    mount: string;
    total_bytes: Value;
    available_bytes: Value;
    read_byte_rate: Value;
    write_byte_rate: Value;
  }[];
  interfaces: {
    name: string;
    received_byte_rate: Value;
    sent_byte_rate: Value;
    errors: Value;
    drops: Value;
  }[];
  peers: {
    node: string;
    sent_byte_rate: Value;
    received_byte_rate: Value;
    latency_ms: Value;
    congested: boolean | null;
    relay?: string | null;
  }[];
}

export interface TopicMetrics {
  topic: string;
  message_rate: Value;
  byte_rate: Value;
  delivery_rate: Value;
  partitions: { partition: number; message_rate: Value; byte_rate: Value }[];
}

export interface History {
  start: string;
  step_seconds: number;
  series: Partial<Record<Metric, Value[]>>;
}

export interface Metrics extends Rates {
  cluster: Record<Metric, Value> & { cross_zone_byte_rate?: Value };
  nodes: NodeMetrics[];
}

/** The part of the metrics that needs no monitor access. */
export interface Rates extends Coverage {
  topics: TopicMetrics[];
  subscriptions: { subscription: string; delivery_rate: Value; ack_rate: Value; backlog: Value }[];
  history: History;
}

export interface Prediction extends Coverage {
  status: "learning" | "ready";
  value?: Value;
  lower?: Value;
  upper?: Value;
  peak?: Value;
  confidence?: Value;
  model?: string | null;
  period_seconds?: Value;
  points?: { time: string; value: number; lower: number; upper: number }[];
}

export interface ModelStatus extends Coverage {
  models: {
    resource: string;
    status: string;
    samples: number;
    step_seconds: number;
    period_seconds: Value;
    coverage: Value;
    members: { name: string; weight: number }[];
  }[];
}

export interface Anomaly {
  id: string | number;
  time: string;
  resource: string;
  node: string | null;
  topic: string | null;
  kind: string;
  explanation: string;
}

export interface Anomalies extends Coverage {
  anomalies: Anomaly[];
}

export interface Recommendation {
  id: string | number;
  action: string;
  node: string | null;
  topic: string | null;
  summary: string;
  reason: string;
  confidence: number;
  monthly_cost_change: Value;
  since: string;
}

export interface Recommendations extends Coverage {
  recommendations: Recommendation[];
  recommended_nodes: Value;
  current_nodes: Value;
}

/** The configured thresholds are top-level fields, with the names that `sources` lists. */
export interface Thresholds extends Record<string, unknown> {
  /** Null if the controller does not respond. */
  effective: Record<string, number | boolean> | null;
  /** After a reload, the nodes that kept their old values. */
  not_reloaded?: string[];
  sources: Record<string, string>;
}

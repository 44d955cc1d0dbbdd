// The responses of /auth, /quotas, /audit and /store/encryption.

export type ClusterAccess = "none" | "monitor" | "admin";

export interface Grant {
  actions: string[];
  topics: string[];
  groups: string[];
  mqtt_topics?: string[];
}

export interface Identity {
  /** False if the node allows everything without credentials. */
  authentication: boolean;
  principal: string;
  kind: string;
  roles: string[];
  groups: string[];
  cluster: ClusterAccess;
  grants: Grant[];
  expires_at: string | null;
}

export interface Token {
  id: string;
  name: string;
  principal: string;
  kind: "api" | "session";
  roles: string[];
  description: string;
  created_at: string;
  expires_at: string | null;
  expired: boolean;
  rotations: number;
  previous_secrets: { expires_at: string }[];
  version: string;
}

export interface User {
  name: string;
  roles: string[];
  created_at: string;
  version: string;
}

export interface Role {
  name: string;
  description: string | null;
  cluster: ClusterAccess;
  grants: Grant[];
  members: string[];
  built_in: boolean;
  version: string;
}

export interface Acl {
  principal: string;
  permission: "Allow" | "Deny";
  operation: string;
  resource_type: string;
  pattern_type: string;
  name: string;
  host: string;
}

export type QuotaLimit =
  | "publish_messages_per_second"
  | "publish_bytes_per_second"
  | "consume_messages_per_second"
  | "consume_bytes_per_second"
  | "max_connections"
  | "max_topics"
  | "max_stored_bytes";

export interface Quota extends Record<QuotaLimit, number | null> {
  name: string;
  principal: string;
  topics: string[];
  shared: boolean;
  usage: { topics: number; stored_bytes: number | null; connections: number; throttled: number };
}

export interface AuditEvent {
  offset: number;
  time: string;
  node: string;
  principal: string | null;
  address: string | null;
  action: string;
  resource: string;
  outcome: "success" | "failure" | "denied";
  detail: string | null;
}

export interface Encryption {
  node_id: string;
  enabled: boolean;
  root_key_id: string | null;
  data_key_id: string | null;
  data_keys: number;
  data_key_created_at: string | null;
  problem: string | null;
  archive: { data_key_id: string | null; problem: string | null } | null;
}

// The responses about mirrors.

import type { Owned } from "./owners";

/** The progress of a mirror, or of one of its topics. */
export interface Progress {
  status: string;
  error: string | null;
  lag_messages: number;
  lag_seconds: number;
}

export interface MirroredTopic extends Progress {
  topic: string;
  partitions: unknown[];
}

export interface PromotedPartition {
  partition: number;
  end_offset: number;
  missing_from: number | null;
  missing_until: number | null;
}

export interface Promotion {
  forced: boolean;
  promoted_at: string;
  topics: { topic: string; partitions: PromotedPartition[] }[];
}

export interface Mirror extends Progress, Owned {
  name: string;
  source: string[];
  topics: string[];
  token_secret: string | null;
  rate_limit: number | null;
  compression: string;
  source_cluster: string | null;
  last_contact: string | null;
  created_at: string;
  stage: string | null;
  switchover_error: string | null;
  promotion: Promotion | null;
  mirrored: MirroredTopic[];
}

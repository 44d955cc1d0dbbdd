// The owners of jobs, connectors and mirrors.

export interface Owned {
  owner: string | null;
  suspension: { cause: string; detail: string } | null;
  rate_quotas: string[];
}

export interface Actor extends Owned {
  kind: string;
  name: string;
  reads: string[];
  writes: string[];
  paused: boolean;
}

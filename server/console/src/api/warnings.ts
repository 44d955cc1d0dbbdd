// The response of /warnings.

export interface Warning {
  kind: string;
  topic: string | null;
  subscription: string | null;
  reader: string | null;
  node: string | null;
  since: string;
  seconds_left: number | null;
  summary: string;
  cause: string;
  remedy: string;
}

export interface WarningList {
  warnings: Warning[];
  partial: boolean;
}

// The history of a mesh, as `/api/history` returns it. runtime/src/report/history.rs describes the fields.

export interface CallPoint {
  unix_ms: number;
  calls: number;
  failed: number;
  p50_us: number | null;
  p50_text?: string;
  p99_us: number | null;
  p99_text?: string;
}

export interface CallRow {
  name: string;
  sum: CallPoint;
  points: CallPoint[];
}

export interface BacklogRow {
  service: string;
  queue: string;
  points: { unix_ms: number; depth: number; oldest_ms: number; oldest_text: string }[];
}

export interface BusyKey {
  service: string;
  key: string | null;
  calls: number;
  wait_ms: number;
  wait_text: string;
  hot_from_unix_ms: number | null;
  hot_to_unix_ms: number | null;
}

export interface Mark {
  unix_ms: number;
  kind: string;
  node: string;
  text: string;
}

export interface Incident {
  kind: string;
  service: string;
  subject: string;
  text: string;
  from_unix_ms: number;
  to_unix_ms: number;
}

export interface History {
  from_unix_ms: number;
  to_unix_ms: number;
  step_ms: number;
  slow_us: number;
  total: CallRow;
  rows: CallRow[];
  backlogs: BacklogRow[];
  keys: BusyKey[];
  marks: Mark[];
  incidents: Incident[];
  silent: Record<string, string>;
}

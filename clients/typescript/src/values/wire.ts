// The JSON messages of the HTTP API, as in proto/semel/v1/records.proto. 64-bit integers are decimal strings.

/** Identifies a record. Two records are the same if all four parts are. */
export interface RecordId {
  /** What is being done, such as `charge.create`: 1 to 128 printable ASCII characters. */
  operation: string;
  /** The idempotency key: 1 to 255 printable ASCII characters. */
  key: string;
  /** The end user or account whose key it is. */
  principal?: string | null;
  /** Defaults to the client's tenant, then to the token's. */
  tenant?: string | null;
}

/** A record's identity within its tenant. */
export type RecordName = Omit<RecordId, 'tenant'>;

/** Another name under which a claim's request may have run. */
export interface FormerIdentity extends RecordName {
  fingerprints?: WireFingerprint[];
  reserve?: boolean;
  keep_fingerprints?: boolean;
  shared?: boolean;
  optional?: boolean;
  window_s?: number;
}

export type ClaimCommand = Record<string, unknown> & {
  record: RecordId;
  fingerprints: WireFingerprint[];
  formerly?: FormerIdentity[];
  attempt_id: string;
  staged?: boolean;
  kept_request?: string;
  service: string | undefined;
  steps?: true;
  step_of?: StepOf;
};

/** A call's labels in a write, and their values that were replaced before they were sent. */
export interface LabelMembers {
  labels?: Record<string, string>;
  replaced_labels?: { name: string; value: string }[];
}

/** The call that a claim is a step of. */
export interface StepOf extends LabelMembers {
  record: RecordId;
  fence: string;
  optional: boolean;
  /** The step has items. */
  each?: true;
  /** Asks for a page of its finished items. It is empty for the first. */
  finished_after?: string;
  /** Makes the step stand for a call inside this one. `inside` is the step whose function makes that call. */
  link?: { call?: RecordId; inside?: RecordId };
}

/** What an open call is doing. A `queued` one waits for its next attempt, and a `waiting` one for an outcome. */
export type Activity = 'queued' | 'running' | 'waiting' | 'held';

/** What an answer says about an open call of a durable function. */
export interface CallState {
  state?: string;
  /** A later release may have further words. */
  activity?: string;
  /** The store promises that the call goes on. */
  accepted?: boolean;
  retry_after_ms?: number;
  held?: string;
  /** `data` is JSON text. */
  waiting?: { until: string; data?: string };
  /** Set if no failure frees the call's key. */
  feature_level?: number;
  /** From `result`: the counts of its steps that have items. */
  step_items?: { step: string; done?: number; declined?: number }[];
}

export type State = 'in_progress' | 'indeterminate' | 'completed' | 'expired';

/** How a key recovers after an attempt has failed. */
export type OnFailure = 'hold' | 'resend' | 'retry' | 'receipt';

export interface WireFingerprint {
  scheme: number;
  /** 64 hexadecimal digits. */
  digest: string;
}

export interface WireOutcome {
  status: number;
  headers?: Record<string, string> | null;
  content_type?: string | null;
  /** Base64. */
  body?: string | null;
  not_stored?: boolean;
}

export interface WireCheckpoint {
  name: string;
  /** Base64. */
  data: string;
}

/** A record, as the HTTP API returns it. */
export interface StoredRecord {
  record: RecordId;
  state: State;
  version: string;
  fence: string;
  attempt: number;
  fingerprints: WireFingerprint[];
  downstream_key: string;
  since: string | null;
  reason: string | null;
  labels: Record<string, string>;
  checkpoint: WireCheckpoint | null;
  outcome?: WireOutcome | null;
  service?: string;
  /** The method that an open record declared. */
  on_failure?: OnFailure;
  /** `retry`: the next claim runs, from `next_at` on. `resolve`: the record needs a resolver or a person. */
  next?: 'retry' | 'resolve';
  next_at?: string;
  resend_until?: string;
  has_kept_request?: boolean;
  /** JSON text, from `get` with `withOutcome` and from `investigate`. */
  kept_request?: string;
  /** From `investigate` with `resend`: the time left to start sending the request again. */
  resend_ms_left?: number;
  has_steps?: boolean;
  /** Set for a call of a durable function that has work left. */
  durable?: boolean;
  /** Why a call, or a request with steps of an earlier release, needs a person. */
  held?: string;
  /** From `get`: the steps that have or may have taken effect. A step's name is its operation. */
  steps?: { record: RecordId; state: State; optional?: boolean }[];
  /** @internal From `investigate`: a verdict from a receipt should have its fence. */
  wants_receipt_fence?: boolean;
  /** @internal For a call: the attempts in a row whose lease has lapsed without a new result. */
  lapses?: number;
}

export interface ItemCounts {
  done?: number;
  declined?: number;
  /** Those that may have taken effect, and have no outcome. */
  open?: number;
  /** The step has asked for a person, who has continued its call. */
  accepted?: boolean;
  /** With `finished_after`: the ends of the keys of finished items, and where the next page begins. */
  finished?: string[];
  cursor?: string;
}

export interface Grant {
  answer: 'new';
  fence: string;
  attempt: number;
  phase: 'staged' | 'begun';
  lease_ms: number;
  downstream_key: string;
  checkpoint: WireCheckpoint | null;
  on_failure?: OnFailure;
  recovering?: boolean;
  /** The attempt that `within` named owns the record, and reports its outcome. */
  nested?: boolean;
  /** Shows a restored store that this fence was granted. */
  proof?: string;
  /** The record may have steps. */
  steps?: boolean;
  /** The required steps of earlier attempts. */
  earlier_steps?: RecordId[];
  /** The steps that earlier attempts have begun, and whether a restore may have lost further ones. */
  begun_steps?: RecordId[];
  may_lack_steps?: boolean;
  /** The completion should have the fence in the step's receipt. */
  wants_receipt_fence?: boolean;
  /** A `retry` step may run without a claim, and leave its result to the next write. */
  takes_reads?: boolean;
  /** The store accepts `reached`, and results in a suspend. The steps of the next two members then need no claim. */
  takes_reached?: boolean;
  results?: { record: RecordId; outcome: WireOutcome }[];
  open_reads?: RecordId[];
  /** The test kit's relay adds it. */
  test_kit?: boolean;
  /** If the call existed before this claim: what its first claim brought, and its steps in the order in which they ended. */
  kept_request?: string;
  context?: string;
  traceparent?: string;
  order?: RecordId[];
  /** For a step with items: their counts. */
  items?: ItemCounts;
  /** An earlier attempt may have acted, so the step's check runs first. */
  check?: { settles_in_ms?: string | number; may_send?: boolean };
}

/** `record` is set if the record that answered is not the one that was named. Every later call must use it. */
export type ClaimAnswer = (Grant | NoGrant) & { record?: RecordId };

export type NoGrant =
  | { answer: 'completed'; outcome: WireOutcome; completed_at: string; stale: boolean; not_stored: boolean }
  | (CallState & { answer: 'in_progress'; since: string; retry_after_ms: number })
  | (CallState & { answer: 'indeterminate'; reason: string; retry_after_ms: number; step?: RecordId })
  | { answer: 'conflict' }
  | { answer: 'expired'; reason: string };

export interface Refusal {
  code: string;
  detail?: string;
  retryable?: boolean;
  effect?: string;
  retry_after_ms?: number | null;
  leader?: { endpoint: string } | null;
}

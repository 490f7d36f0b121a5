export type { Checkpoint, Claim } from './attempt/claim.js';
export type { ClaimParams, Replay, RunParams, RunResult } from './attempt/run.js';
export { Semel } from './client.js';
export { grpcStatus, type HttpAnswer, type HttpAnswerOptions, httpAnswer } from './durable/answers.js';
export type { Durable, DurableCall, DurableFunction } from './durable/function.js';
export type {
  CheckOptions,
  CheckVerdict,
  EachOptions,
  OnceOptions,
  ResendOptions,
  StepOptions,
  Steps,
} from './durable/steps.js';
export { type ConsumeParams, consume, type Disposition } from './integrations/consumer.js';
export {
  type ImportFailure,
  type ImportItem,
  type ImportParams,
  type ImportReport,
  importRows,
} from './integrations/import.js';
export {
  createResolver,
  type Question,
  type Resolver,
  type ResolverHandler,
  type ResolverOptions,
} from './integrations/resolver.js';
export type { CancelParams, KeyStatus, StatusParams, WakeParams } from './transport/key-status.js';
export type { CallOptions, ContextHook, Logger, SemelOptions } from './transport/options.js';
export type { ListParams, Records, Verdict } from './transport/records.js';
export type { SemelEvent, TraceContext } from './transport/telemetry.js';
export {
  ApiError,
  ClusterChangedError,
  ConfigurationError,
  ConflictError,
  type Counts,
  DeclinedError,
  ExpiredError,
  IndeterminateError,
  InProgressError,
  InvalidInputError,
  LaterError,
  LeaseLostError,
  NeedsPersonError,
  NoEffectError,
  NotStoredError,
  PendingError,
  SemelError,
  UnavailableError,
  UnrecordedError,
} from './values/errors.js';
export { Fingerprint } from './values/fingerprint.js';
export { type MessageId, messageKey } from './values/message-key.js';
export { type Jsonified, Outcome, type OutcomeInit } from './values/outcome.js';
export { downstreamUuid, type RecoveryOptions } from './values/recovery.js';
export type { OnFailure, RecordId, State, StoredRecord } from './values/wire.js';

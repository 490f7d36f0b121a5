// The endpoint that `semel reconcile --url` asks whether an indeterminate operation happened.
import { createHmac, timingSafeEqual } from 'node:crypto';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { type Checkpoint, decodeCheckpoint } from '../attempt/claim.js';
import { peekBody } from '../introspection/runtime/peek-body.js';
import type { Logger } from '../transport/options.js';
import { type Verdict, verdictToWire } from '../transport/records.js';
import { readBody } from '../values/body.js';
import { ConfigurationError, IndeterminateError, messageOf } from '../values/errors.js';
import { toNote } from '../values/limits.js';
import { downstreamUuid } from '../values/recovery.js';
import type { OnFailure, RecordId, WireFingerprint } from '../values/wire.js';

const QUESTION_BYTES_MAX = 1 << 20;
const TOLERANCE_SECONDS = 300;

/** `createResolver` sets every member, including the optional ones. */
export interface Question {
  record: RecordId;
  downstreamKey: string;
  fence: string;
  version: string;
  fingerprints: WireFingerprint[];
  reason: string;
  since: Date;
  labels: Record<string, string>;
  checkpoint: Checkpoint | undefined;
  service?: string | null;
  /** The recovery method that the attempt declared. */
  onFailure?: OnFailure | null;
  attempt?: number;
  /** The JSON value that `keepRequest` stored, or `null`. */
  request?: unknown;
  /** The time left to start sending the request again. At 0 the resolver must not. */
  resendMsLeft?: number;
  /** For a step: the record and the labels of its call or request. */
  stepOf?: RecordId | null;
  requestLabels?: Record<string, string>;
  /** @internal Whether a verdict from a receipt should have its fence. */
  wantsReceiptFence?: boolean;
  /** What `Claim.downstreamUuid` gave the handler. */
  downstreamUuid?(step?: string): string;
}

export type Resolver = (question: Question) => Verdict | Promise<Verdict>;

export interface ResolverOptions {
  /** The Standard Webhooks secret, or several during a rotation. `false` accepts unsigned requests. */
  secret: string | readonly string[] | false | undefined;
  logger?: Logger;
}

export interface ResolverHandler {
  /** For Hono and other frameworks built on `Request` and `Response`. */
  fetch(request: Request): Promise<Response>;
  /** For `node:http` and Express. Mount it before any body parser: the signature covers the raw body. */
  node(request: IncomingMessage, response: ServerResponse): Promise<void>;
}

type Header = (name: string) => string | null | undefined;

const fits = (size: number): boolean => size <= QUESTION_BYTES_MAX;

function signingKey(secret = ''): Buffer {
  const text = secret.trim();
  if (/^whsec_[A-Za-z0-9+/]{2,}={0,2}$/.test(text)) return Buffer.from(text.slice('whsec_'.length), 'base64');
  if (text && !text.startsWith('whsec_')) return Buffer.from(text);
  throw new ConfigurationError(
    'secret is missing, or is not base64 after whsec_. Pass false to accept unsigned requests.',
  );
}

function isSigned(keys: Buffer[], header: Header, body: Buffer): boolean {
  const timestamp = header('webhook-timestamp');
  if (!(Math.abs(Date.now() / 1000 - Number(timestamp)) <= TOLERANCE_SECONDS)) return false;
  const signatures = (header('webhook-signature') ?? '').split(' ').map((text) => Buffer.from(text));
  return keys.some((key) => {
    const mac = createHmac('sha256', key)
      .update(`${header('webhook-id')}.${timestamp}.`)
      .update(body);
    const expected = Buffer.from(`v1,${mac.digest('base64')}`);
    return signatures.some((given) => given.length === expected.length && timingSafeEqual(given, expected));
  });
}

function parseQuestion(body: Buffer): Required<Question> | undefined {
  try {
    const wire = JSON.parse(body.toString());
    const { record, downstream_key, fence, version, fingerprints, reason, since, labels, checkpoint } = wire;
    const texts = [record.operation, record.key, downstream_key, fence, version];
    if (texts.some((text) => typeof text !== 'string') || !Array.isArray(fingerprints)) return undefined;
    return {
      record,
      downstreamKey: downstream_key,
      fence,
      version,
      fingerprints,
      reason: reason ?? '',
      since: new Date(since),
      labels: labels ?? {},
      checkpoint: decodeCheckpoint(checkpoint),
      service: wire.service ?? null,
      onFailure: wire.on_failure ?? null,
      attempt: wire.attempt ?? 1,
      request: wire.request ?? null,
      resendMsLeft: wire.resend_ms_left ?? 0,
      stepOf: wire.step_of ?? null,
      requestLabels: wire.request_labels ?? {},
      wantsReceiptFence: wire.wants_receipt_fence === true,
      downstreamUuid: (step) => downstreamUuid(downstream_key, step),
    };
  } catch {
    return undefined;
  }
}

/** Serves a resolver over HTTP. If it throws, the verdict is `unknown` and Semel asks again later. */
export function createResolver(
  { secret, logger = console }: ResolverOptions,
  resolver: (question: Required<Question>) => Verdict | Promise<Verdict>,
): ResolverHandler {
  const keys = secret === false ? undefined : [secret?.length ? secret : ''].flat().map(signingKey);

  async function answer(
    method: string | undefined,
    header: Header,
    read: () => Promise<Buffer | undefined>,
  ): Promise<[status: number, json: object]> {
    if (method !== 'POST') return [405, { error: 'Use POST.' }];
    try {
      const body = await read();
      if (!body) return [413, { error: `The body exceeds ${QUESTION_BYTES_MAX} bytes.` }];
      if (keys && !isSigned(keys, header, body))
        return [401, { error: 'Invalid signature. Check the secret and the clock.' }];
      const question = parseQuestion(body);
      if (!question) return [400, { error: 'The body is not a question from semel reconcile.' }];
      return [200, verdictToWire(await resolver(question))];
    } catch (error) {
      if (error instanceof IndeterminateError) return [200, { verdict: 'unknown', evidence: toNote(error.reason) }];
      logger.warn(`semel: the resolver failed: ${JSON.stringify(messageOf(error))}`);
      return [500, { verdict: 'unknown' }];
    }
  }

  return {
    async fetch(request) {
      const read = () => readBody(request.body, fits);
      const [status, json] = await answer(request.method, (name) => request.headers.get(name), read);
      return Response.json(json, { status });
    },
    async node(request, response) {
      const read = async () => {
        if ('body' in request && Buffer.isBuffer(request.body)) return request.body;
        if (request.readableEnded) throw new ConfigurationError('Mount the resolver before any body parser.');
        return peekBody(request, fits);
      };
      const [status, json] = await answer(request.method, (name) => request.headers[name]?.toString(), read);
      response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(json));
      request.resume();
    },
  };
}

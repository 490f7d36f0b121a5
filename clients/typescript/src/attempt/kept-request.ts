// The request that `keepRequest` stores with an open record, for its resolver.
import { isCredential } from '../http/contract/names.js';
import { ConfigurationError, SemelError } from '../values/errors.js';
import { stringify } from '../values/outcome.js';
import { LIMIT_KEPT_REQUEST_BYTES as KEPT_BYTES_MAX } from '../values/rules.js';

/** Serialized like a result: a `bigint` becomes a string, which the resolver's JSON parser cannot round. */
export function keptJson(request: unknown): string {
  if (request === undefined) throw new ConfigurationError('keepRequest needs request, the value to keep.');
  const text = stringify(request, 'request');
  const size = Buffer.byteLength(text);
  if (size <= KEPT_BYTES_MAX) return text;
  throw new SemelError(
    'request_too_large',
    `The request takes ${size} bytes as JSON, and keepRequest allows ${KEPT_BYTES_MAX}. Send a smaller one.`,
    { effect: 'none' },
  );
}

/** A Lambda event. One from API Gateway, a load balancer or a function URL loses the caller's credentials. */
export function keptEvent(event: unknown): unknown {
  if (typeof event !== 'object' || event === null) return event ?? null;
  if (!['requestContext', 'headers', 'multiValueHeaders'].some((member) => member in event)) return event;
  const kept: Record<string, unknown> = { ...event };
  for (const member of ['requestContext', 'cookies', 'rawQueryString']) delete kept[member];
  for (const [member, fields] of Object.entries(kept)) {
    // Middy's header normalizer adds rawHeaders and rawMultiValueHeaders.
    if (!/^(raw)?(multiValue)?(headers|queryStringParameters)$/i.test(member)) continue;
    if (typeof fields !== 'object' || fields === null || Array.isArray(fields)) continue;
    kept[member] = Object.fromEntries(Object.entries(fields).filter(([name]) => !isCredential(name)));
  }
  return kept;
}

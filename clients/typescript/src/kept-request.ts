// The request that `keepRequest` stores with an open record, for its resolver.
import { ConfigurationError, SemelError } from './errors.js';
import { stringify } from './outcome.js';

const KEPT_BYTES_MAX = 64 << 10;

// The words of crates/proxy/src/FORMAT.md. The middleware's fingerprint has its own list, which is stored data.
const CREDENTIAL = new RegExp(
  'account|appid|assertion|auth|bearer|clientcert|clientdn|clientid|consumer|cookie|credential|customer|email|' +
    'identity|jwt|key|login|merchant|onbehalf|organization|orgid|passphrase|password|principal|project|secret|' +
    'session|sslcert|sslclient|stripecontext|subject|tenant|token|user',
);
const NOT_CREDENTIAL =
  /captcha|csrf|idempoten|nonce|requestid|secfetch|signature|timestamp|trace|turnstile|useragent|xsrf/;

/** Whether a header or query parameter identifies the caller. */
export function isCredential(name: string): boolean {
  const letters = name.toLowerCase().replace(/[-_]/g, '');
  return CREDENTIAL.test(letters) && !NOT_CREDENTIAL.test(letters);
}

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

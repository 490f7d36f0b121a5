// Reads the requests of Hono, and hides a caller's disconnect from their handlers.
import type { Context, HonoRequest } from 'hono';
import { type ConsumedBody, rebuildForm } from '../../http/consumed-body.js';
import { HeaderLines } from '../../http/contract/message.js';
import type { Recorder } from '../../http/recorder.js';
import type { Head } from '../../http/request.js';

/** Whether `url` was made from this target. A request that the application sends to itself may share its `env`. */
function comesFrom(url: URL, target: unknown): boolean {
  if (typeof target !== 'string' || !target.startsWith('/')) return false;
  const sent = new URL(`http://host${target}`);
  return sent.search === url.search && (url.pathname === '/' || sent.pathname.endsWith(url.pathname));
}

/** A `Request` has a rewritten URL, no mount prefix, and joined headers. @hono/node-server also passes the original. */
export function headOf({ req, env }: Context): Head {
  const url = new URL(req.url);
  const headers = [...req.raw.headers];
  if (!req.raw.headers.has('host')) headers.push(['host', url.host]);
  const sent = env?.incoming?.originalUrl ?? env?.incoming?.url;
  const target = comesFrom(url, sent) ? sent : undefined;
  return { method: req.method, url: req.url, target, headers, incoming: env?.incoming };
}

export async function consumedBody(req: HonoRequest): Promise<ConsumedBody> {
  const [readAs] = Object.keys(req.bodyCache);
  if (!readAs) return { content: { parsed: undefined } };
  const bytes = Buffer.from(await req.arrayBuffer());
  if (readAs === 'json') return { content: { parsed: await req.json() }, scheme1: bytes };
  if (readAs === 'formData') {
    return { content: await rebuildForm(new HeaderLines(req.raw.headers), await req.formData()), scheme1: bytes };
  }
  return { content: bytes, asSent: readAs === 'arrayBuffer' };
}

/**
 * Delays the request's abort signal until the attempt has ended, so that the handler finishes its response for the retry.
 * Returns a function that says whether the handler may have noticed a disconnect anyway, through the objects of node:http.
 */
export function hideDisconnect(c: Context, recorder: Recorder): () => boolean {
  const { signal } = c.req.raw;
  const delayed = new AbortController();
  function disconnected(): void {
    recorder.disconnected();
    void recorder.ended.then(() => delayed.abort(signal.reason));
  }
  if (signal.aborted) disconnected();
  else signal.addEventListener('abort', disconnected);
  Object.defineProperty(c.req.raw, 'signal', { value: delayed.signal, configurable: true });
  let usesNode = false;
  if (c.env?.outgoing) {
    c.env = new Proxy(c.env, {
      get(env, name) {
        usesNode ||= name === 'incoming' || name === 'outgoing';
        return env[name];
      },
    });
  }
  return () => delayed.signal.aborted || (usesNode && signal.aborted);
}

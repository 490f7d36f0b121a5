// Recovers a request's head as it was sent from what a framework presents.
import type { IncomingMessage } from 'node:http';
import type { TLSSocket } from 'node:tls';
import { cut, encodeUtf8, HeaderLines, type HttpRequest } from './contract/message.js';

export interface Head {
  method: string;
  /** The framework's request target or absolute URL. */
  url: string;
  /** The target as it was sent, if that may differ. */
  target?: string;
  /** The framework's headers, with the changes of earlier middleware. */
  headers: readonly (readonly [string, unknown])[];
  incoming?: Partial<Pick<IncomingMessage, 'rawHeaders' | 'socket'>>;
}

/** Tests and serverless adapters may pass text that is not one character a byte. */
function toByteString(text: string): string {
  return /[\u0100-\uffff]/.test(text) ? encodeUtf8(text) : text;
}

/** Node.js joins or drops repeated lines. They are restored unless the application has changed the header. */
function headerLines({ headers, incoming }: Head): HeaderLines {
  const raw = incoming?.rawHeaders ?? [];
  const sent = new HeaderLines(raw.flatMap((name, at) => (at % 2 ? [] : [[name, raw[at + 1]] as const])));
  const current = new HeaderLines(headers);
  for (const [name, values] of current.byName) {
    const lines = sent.lines(name);
    const merged = lines.length > 1 ? [lines.join(', '), lines.join('; '), sent.first(name)] : [];
    const isUnchanged = merged.some((value) => value.trim() === current.joined(name).trim());
    current.byName.set(name, (isUnchanged ? lines : values).map(toByteString));
  }
  if (current.has(':authority') && !current.has('host')) current.byName.set('host', [current.first(':authority')]);
  for (const name of current.byName.keys()) if (name.startsWith(':')) current.byName.delete(name);
  return current;
}

export function toRequest(head: Head): HttpRequest {
  const target = toByteString(head.target ?? head.url).replace(/^[a-z][a-z\d+.-]*:\/\/[^/?#]*/i, '');
  const [path, query] = cut(cut(target, '#')[0], '?');
  return { method: head.method, path: path || '/', query, headers: headerLines(head), peer: [] };
}

/** The names in the client's certificate. */
export function peerCredentials({ incoming }: Head): HttpRequest['peer'] {
  const { subject, subjectaltname } =
    (incoming?.socket as Partial<TLSSocket> | undefined)?.getPeerCertificate?.() ?? {};
  const names: [string, string][] = [];
  // Node.js writes a name with special characters as a JSON string, in which commas are escaped.
  for (const entry of subjectaltname?.split(', ') ?? []) {
    const [kind, name = ''] = cut(entry, ':');
    if (kind !== 'DNS' && kind !== 'URI') continue;
    names.push([`certificate:${kind.toLowerCase()}`, name.startsWith('"') ? JSON.parse(name) : name]);
  }
  return names.length === 0 && subject ? [['certificate:uri', `subject:${JSON.stringify(subject)}`]] : names;
}

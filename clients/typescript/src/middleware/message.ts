// Requests and responses in a form that does not depend on a framework.

/** Names are in lower case, and repeated headers are joined with commas. */
export type HeaderMap = Record<string, string>;

export interface RequestHead {
  method: string;
  /** The request target as received, or an absolute URL. */
  url: string;
  headers: HeaderMap;
  /** Whether a parser has read the body first, so that its bytes may differ from those that were sent. */
  bodyDecoded: boolean;
}

/** The raw body, or what a body parser has already made of it. */
export type RequestBody = Buffer | { parsed: unknown };

export interface HttpResponse {
  status: number;
  headers: HeaderMap;
  body: Buffer;
}

export function toHeaderMap(entries: Iterable<readonly [string, unknown]>): HeaderMap {
  const headers: HeaderMap = Object.create(null);
  for (const [spelling, value] of entries) {
    if (value === undefined) continue;
    const name = spelling.toLowerCase();
    headers[name] = [headers[name] ?? [], value].flat().join(', ');
  }
  return headers;
}

export function allowsBody(status: number): boolean {
  return status !== 204 && status !== 205 && status !== 304;
}

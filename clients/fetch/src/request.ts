// Turns the arguments of `fetch` into text that can be stored and sent again, and makes keys.

export interface SendInit extends Pick<RequestInit, 'method' | 'headers' | 'credentials' | 'signal'> {
  body?: string | URLSearchParams | null;
}

const UNSTORABLE_HEADER = /auth|bearer|cookie|credential|jwt|key|passw|secret|session|token|[cx]srf|first-sent/;

export function serialize(url: string | URL, { method = 'POST', headers, body, credentials }: SendInit): string {
  if (typeof url !== 'string' && !(url instanceof URL)) throw new TypeError('the URL must be a string or a URL');
  if (body != null && typeof body !== 'string' && !(body instanceof URLSearchParams)) {
    throw new TypeError('the body must be a string or URLSearchParams, so that it can be stored and sent again');
  }
  // This rejects what `fetch` would, resolves a relative URL, and adds the default content type.
  const request = new Request(String(url), { method, headers, body, credentials });
  const pairs: string[][] = [];
  request.headers.forEach((value, name) => {
    if (UNSTORABLE_HEADER.test(name)) {
      throw new TypeError(`${name} can't be stored: return credentials from \`login\`, and leave the key to \`send\``);
    }
    pairs.push([name, value]);
  });
  const init = { method: request.method, headers: pairs.sort(), body: body?.toString(), credentials };
  return JSON.stringify([request.url.split('#')[0], init]);
}

/** Whether two serialized requests have the same URL and method, so that the server compares them under one key. */
export function isSameTarget(...requests: string[]): boolean {
  const targets = requests.map((one) => JSON.parse(one)).map(([url, { method }]) => `${method} ${url}`);
  return new Set(targets).size === 1;
}

/** 32-bit FNV-1a over UTF-16 code units. `crypto.subtle` is missing in React Native and on plain HTTP pages. */
export function checksumOf(text: string): number {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return hash >>> 0;
}

/** A version 4 UUID. `crypto.randomUUID` is missing in the same places. */
export function newKey(): string {
  if (!globalThis.crypto?.getRandomValues) {
    throw new Error("keys need crypto.getRandomValues; in React Native, import 'react-native-get-random-values' first");
  }
  const digit = () => (crypto.getRandomValues(new Uint8Array(1))[0] as number) & 15;
  const template = 'xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx';
  return template.replace(/[xy]/g, (place) => (place === 'x' ? digit() : 8 | (digit() & 3)).toString(16));
}

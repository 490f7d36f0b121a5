import { isUtf8 } from 'node:buffer';
import { createHash } from 'node:crypto';
import { declaredDefaults } from '../introspection/runtime/class-source.js';
import { canonical } from './canonical.js';
import { InvalidInputError } from './errors.js';
import { parseExact } from './json-parser.js';
import type { WireFingerprint } from './wire.js';

type Bytes = string | Uint8Array;

export const SCHEME_WITHOUT_DEFAULTS = 4;

/** One part of a multipart body. */
export interface Part {
  name?: Bytes | null;
  filename?: Bytes | null;
  contentType?: Bytes | null;
  content: Bytes;
}

export interface HttpParts {
  method: string;
  path: string;
  query?: string | null;
  /** The headers that count, in a fixed order. */
  headers?: readonly (readonly [name: string, value: string | null | undefined])[];
  body: Pick<Fingerprint, 'form' | 'digest'>;
}

function uint32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32BE(value);
  return bytes;
}

function lengthPrefixed(...values: (Bytes | null | undefined)[]): Bytes[] {
  return values.flatMap((value) => (value == null ? [uint32(0xffffffff)] : [uint32(Buffer.byteLength(value)), value]));
}

/** A digest that tells a retry from a different request. It is the same in every Semel client. */
export class Fingerprint implements WireFingerprint {
  readonly scheme = 1;
  readonly digest: string;

  private constructor(
    readonly form: 'j' | 'r' | 'm' | 'h',
    content: Bytes[],
  ) {
    const hash = createHash('sha256').update(`semel-fp\x01${form}`);
    for (const part of content) hash.update(part);
    this.digest = hash.digest('hex');
  }

  /** Of a value. The order of members does not count, nor do the parts that the JSON pointers in `ignore` name. */
  static json(value: unknown, ignore: readonly string[] = []): Fingerprint {
    return new Fingerprint('j', [canonical(value, ignore)]);
  }

  /** @internal `json`, and scheme 4 if the value holds an instance of a class. */
  static ofRequest(value: unknown, ignore: readonly string[] = []): WireFingerprint[] {
    let isTyped = false;
    const text = canonical(value, ignore, (object) => {
      const defaults = declaredDefaults(object);
      isTyped ||= defaults !== undefined;
      return defaults;
    });
    const bare = new Fingerprint('j', [text]);
    if (!isTyped) return [bare];
    return [Fingerprint.json(value, ignore), { scheme: SCHEME_WITHOUT_DEFAULTS, digest: bare.digest }];
  }

  /** Of JSON text, keeping integers that a `number` cannot hold. */
  static jsonText(text: Bytes, ignore: readonly string[] = []): Fingerprint {
    if (typeof text === 'string') return Fingerprint.json(parseExact(text), ignore);
    if (!isUtf8(text)) throw new InvalidInputError('The request is not valid UTF-8.');
    return Fingerprint.jsonText(Buffer.from(text).toString(), ignore);
  }

  /** Of bytes as they are. */
  static raw(bytes: Bytes): Fingerprint {
    return new Fingerprint('r', [bytes]);
  }

  /** Of a multipart body, whatever its boundary. */
  static multipart(parts: readonly Part[]): Fingerprint {
    return new Fingerprint(
      'm',
      parts.flatMap((part) => [
        ...lengthPrefixed(part.name, part.filename, part.contentType),
        createHash('sha256').update(part.content).digest(),
      ]),
    );
  }

  /** Of an HTTP request. */
  static http({ method, path, query, headers = [], body }: HttpParts): Fingerprint {
    return new Fingerprint('h', [
      ...lengthPrefixed(method, path, query),
      uint32(headers.length),
      ...headers.flatMap(([name, value]) => lengthPrefixed(name.toLowerCase(), value)),
      body.form,
      Buffer.from(body.digest, 'hex'),
    ]);
  }

  toJSON(): WireFingerprint {
    return { scheme: this.scheme, digest: this.digest };
  }
}

/** What a receipt stores: the digest of the highest scheme, which every attempt at the request has. */
export function receiptDigest(fingerprints: readonly WireFingerprint[]): string {
  return fingerprints.reduce((highest, one) => (one.scheme > highest.scheme ? one : highest)).digest;
}

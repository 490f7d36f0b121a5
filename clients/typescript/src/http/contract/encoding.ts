// Content codings: bounded decompression, and Accept-Encoding.
import {
  brotliDecompressSync,
  constants,
  gunzipSync,
  inflateRawSync,
  inflateSync,
  type Zlib,
  zstdDecompressSync,
} from 'node:zlib';
import * as rules from '../../values/rules.js';
import { cut, decodeUtf8, type HeaderLines, lowerAscii } from './message.js';
import { Problem, unlessProblem } from './problems.js';

const PER_MESSAGE = 'grpc+';
/** A gRPC message starts with a compression flag and a 32-bit length. */
const FRAME_HEAD_BYTES = 5;

type Decoder = (body: Buffer, options: { maxOutputLength: number; info: true }) => unknown;

const DECODERS = new Map<string, Decoder>([
  ['gzip', gunzipSync],
  ['deflate', (body, options) => (hasZlibHeader(body) ? inflateSync : inflateRawSync)(body, options)],
  ['br', brotliDecompressSync],
]);

const ZSTD_PARAMS = { [constants.ZSTD_d_windowLogMax]: Math.log2(rules.SCHEME2_ZSTD_WINDOW_BYTES_MAX) };
/** A request in zstd counts by its bytes, because stored fingerprints do. */
const REPLAY_DECODERS = new Map<string, Decoder>([
  ...DECODERS,
  ['zstd', (body, options) => zstdDecompressSync(body, { ...options, params: ZSTD_PARAMS })],
]);

export interface Body {
  raw: Buffer;
  /** Undefined for an unknown coding or damaged data. */
  decoded: Buffer | undefined;
  /** It was rebuilt from a parser's result that has lost something, so it must match no body that was read as sent. */
  lossy?: boolean;
  /** The fields of a form that its fingerprint leaves out. */
  uncounted?: readonly string[];
}

class TooLarge extends Error {}

function hasZlibHeader(body: Buffer): boolean {
  return body.length > 1 && (body.readUInt8() & 0x0f) === 8 && body.readUInt16BE() % 31 === 0;
}

function items(headers: HeaderLines, name: string): string[] {
  const text = decodeUtf8(lowerAscii(headers.joined(name))).replaceAll('x-gzip', 'gzip');
  return text.split(',').flatMap((item) => item.trim() || []);
}

/** In the order in which they were applied. */
export function codings(headers: HeaderLines): string[] {
  const applied = (header: string): string[] => items(headers, header).filter((name) => name !== 'identity');
  const inner = cut(headers.mediaType, '+')[0] === 'application/grpc' ? applied('grpc-encoding') : [];
  return [...inner.map((name) => PER_MESSAGE + name), ...applied('content-encoding')];
}

/** Whether the client can read the response. Without Accept-Encoding it accepts no coding. */
export function accepts(request: HeaderLines, response: HeaderLines): boolean {
  const listed = new Map(items(request, 'grpc-accept-encoding').map((name) => [PER_MESSAGE + name, true]));
  for (const item of items(request, 'accept-encoding')) {
    const [name, weight = ''] = cut(item, ';');
    if (!listed.has(name.trim())) listed.set(name.trim(), !/^q=(0+(\.0*)?|\.0+)$/.test(weight.trim()));
  }
  return codings(response).every((name) => listed.get(name) ?? (listed.get('*') && !name.startsWith(PER_MESSAGE)));
}

/** Throws `Problem` if the body exceeds the limit, before or after decompression. */
export function decodeBody(headers: HeaderLines, raw: Buffer, maxBytes: number, decoders = DECODERS): Body {
  if (raw.length > maxBytes) throw new Problem(rules.PROBLEM_BODY_TOO_LARGE, maxBytes);
  const applied = codings(headers);
  let decoded = applied.length > rules.SCHEME2_CODINGS_MAX ? undefined : raw;
  try {
    for (const coding of applied.reverse()) {
      const perMessage = coding.startsWith(PER_MESSAGE);
      const decoder = decoders.get(perMessage ? coding.slice(PER_MESSAGE.length) : coding);
      decoded &&= decoder && (perMessage ? decompressMessages : decompress)(decoder, decoded, maxBytes);
    }
  } catch (error) {
    throw error instanceof TooLarge ? new Problem(rules.PROBLEM_DECODED_TOO_LARGE, maxBytes) : error;
  }
  return { raw, decoded };
}

/** The body of a recorded response, or undefined if it cannot be decompressed. */
export function decodeReplay(headers: HeaderLines, body: Buffer): Buffer | undefined {
  return unlessProblem(() => decodeBody(headers, body, rules.LIMIT_DECODED_REPLAY_BYTES, REPLAY_DECODERS).decoded);
}

function decompress(decoder: Decoder, body: Buffer, maxBytes: number): Buffer | undefined {
  try {
    const options = { maxOutputLength: Math.max(maxBytes, 1), info: true } as const;
    const { buffer, engine } = decoder(body, options) as { buffer: Buffer; engine: Zlib };
    // zlib ignores trailing bytes, which would then be missing from the fingerprint.
    return engine.bytesWritten === body.length ? buffer : undefined;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ERR_BUFFER_TOO_LARGE') throw new TooLarge();
    return undefined;
  }
}

/** The same gRPC messages, uncompressed. */
function decompressMessages(decoder: Decoder, body: Buffer, maxBytes: number): Buffer | undefined {
  const chunks: Buffer[] = [];
  for (let at = 0, size = 0, frames = 0; at < body.length; frames++) {
    const start = at + FRAME_HEAD_BYTES;
    if (frames === rules.SCHEME2_FRAMES_MAX || start > body.length) return undefined;
    const flag = body.readUInt8(at);
    at = start + body.readUInt32BE(at + 1);
    if (at > body.length || flag > 1) return undefined;
    const message = flag ? decompress(decoder, body.subarray(start, at), maxBytes - size) : body.subarray(start, at);
    if (!message) return undefined;
    size += FRAME_HEAD_BYTES + message.length;
    if (size > maxBytes) throw new TooLarge();
    const head = Buffer.alloc(FRAME_HEAD_BYTES);
    head.writeUInt32BE(message.length, 1);
    chunks.push(head, message);
  }
  return Buffer.concat(chunks);
}

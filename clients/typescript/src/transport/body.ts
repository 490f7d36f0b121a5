// Reads HTTP bodies up to a limit. Both functions return undefined for a body that exceeds it.
import type { Readable } from 'node:stream';

/** A size in bytes, or a function that says whether a body may grow to a size. */
export type Limit = number | ((size: number) => boolean);

function fits(size: number, limit: Limit): boolean {
  return typeof limit === 'number' ? size <= limit : limit(size);
}

export async function readBody(stream: ReadableStream<Uint8Array> | null, limit: Limit): Promise<Buffer | undefined> {
  if (!stream) return Buffer.alloc(0);
  const reader = stream.getReader();
  const chunks: Uint8Array[] = [];
  for (let size = 0; fits(size, limit); ) {
    const { done, value } = await reader.read();
    if (done) return Buffer.concat(chunks);
    chunks.push(value);
    size += value.length;
  }
  // Cancelling a request's body would close the connection before the error response is sent.
  reader.releaseLock();
  return undefined;
}

/** Reads a Node.js stream and puts the bytes back, so that a body parser can still consume it. */
export function peekBody(stream: Readable, limit: Limit): Promise<Buffer | undefined> {
  // unshift() must come before the 'end' event, and no public property says that the last byte has arrived.
  const state = (stream as Readable & { _readableState: { ended: boolean } })._readableState;
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = [];
    let size = 0;

    function detach(): void {
      stream.off('readable', drain).off('error', fail).off('close', fail);
    }

    function fail(cause?: Error): void {
      detach();
      reject(Object.assign(new Error('The request body was cut off.', { cause }), { statusCode: 400 }));
    }

    function drain(): boolean {
      while (stream.readableLength > 0 && fits(size, limit)) {
        const chunk = Buffer.from(stream.read());
        chunks.push(chunk);
        size += chunk.length;
      }
      if (fits(size, limit) && !state.ended) return false;
      detach();
      const body = fits(size, limit) ? Buffer.concat(chunks) : undefined;
      if (!body) process.nextTick(() => stream.resume());
      else if (size > 0) stream.unshift(body);
      resolve(body);
      return true;
    }

    if (stream.destroyed) return fail();
    // Start reading now. The listener would do so a tick later, which ends an empty body for good.
    if (!state.ended) stream.read(0);
    if (!drain()) stream.on('readable', drain).on('error', fail).on('close', fail);
  });
}

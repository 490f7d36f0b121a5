import type { Readable } from 'node:stream';

/** Reads a Node.js stream and puts the bytes back, so that a body parser can still consume it. Undefined if too large. */
export function peekBody(stream: Readable, fits: (size: number) => boolean): Promise<Buffer | undefined> {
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
      while (stream.readableLength > 0 && fits(size)) {
        const chunk = Buffer.from(stream.read());
        chunks.push(chunk);
        size += chunk.length;
      }
      if (fits(size) && !state.ended) return false;
      detach();
      const body = fits(size) ? Buffer.concat(chunks) : undefined;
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

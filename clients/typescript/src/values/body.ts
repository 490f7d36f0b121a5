// Reads an HTTP body up to a limit. The result is undefined for a body that exceeds it.

/** Says whether a body may grow to a size. */
export type Limit = (size: number) => boolean;

export async function readBody(stream: ReadableStream<Uint8Array> | null, fits: Limit): Promise<Buffer | undefined> {
  if (!stream) return Buffer.alloc(0);
  const reader = stream.getReader();
  const chunks: Uint8Array[] = [];
  for (let size = 0; fits(size);) {
    const { done, value } = await reader.read();
    if (done) return Buffer.concat(chunks);
    chunks.push(value);
    size += value.length;
  }
  // Cancelling a request's body would close the connection before the error response is sent.
  reader.releaseLock();
  return undefined;
}

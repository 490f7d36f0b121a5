// Notices a step's error that no code waits for. Node.js would end the process, and then each one that resumes the call.

/** `await` calls the `then` of a subclass, as do `catch`, `finally` and `Promise.all`. */
export class StepPromise<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;
  /** Whether any code has asked for the result. */
  isAwaited = false;

  /** `onError` gets the rejection of this promise, and of each one that is chained to it. */
  constructor(
    source: Promise<T>,
    private readonly onError: (error: unknown, promise: { isAwaited: boolean }) => void,
  ) {
    super((resolve) => resolve(source));
    super.then(undefined, (error) => onError(error, this));
  }

  // biome-ignore lint/suspicious/noThenProperty: This is a promise.
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.isAwaited = true;
    return new StepPromise(super.then(onValue, onError), this.onError);
  }
}

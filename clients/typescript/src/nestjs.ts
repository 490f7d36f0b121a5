import {
  type ArgumentsHost,
  type CallHandler,
  Catch,
  createParamDecorator,
  type DynamicModule,
  type ExceptionFilter,
  type ExecutionContext,
  HttpException,
  Inject,
  Injectable,
  Module,
  type NestInterceptor,
  UseFilters,
} from '@nestjs/common';
import { type Observable, tap, throwError } from 'rxjs';
import { NOT_STARTED } from './attempt/claiming.js';
import { Semel } from './client.js';
import { adapterAnswer, grpcStatus, isAnswerable } from './durable/answers.js';
import type { HttpResponse } from './http/contract/message.js';
import { Problem } from './http/contract/problems.js';
import { Guard, mountedTwice } from './http/guard.js';
import { type MiddlewareOptions, routeOptions } from './http/options.js';
import { CUT_OFF, Recorder } from './http/recorder.js';
import { hasLeft } from './introspection/http/awareness.js';
import { NestExchange } from './introspection/http/nest-exchange.js';
import {
  addInterceptor,
  calling,
  documentKey,
  hasSerializer,
  isWatched,
  routesOf,
  untrackedCalls,
  watchCalls,
} from './introspection/http/nest-routes.js';
import { shareClasses, shared } from './values/copies.js';
import { ConfigurationError, NoEffectError, type SemelError } from './values/errors.js';
import { transformers } from './values/hidden-fields.js';
import { refuseRemoved } from './values/removed.js';
import { PROBLEM_NOT_STORED } from './values/rules.js';

/** What the requests of Express and Fastify have in common. */
export interface NestRequest {
  headers: Record<string, string | string[] | undefined>;
  user?: Record<string, string | number | undefined>;
}

export type IdempotencyOptions<Request = NestRequest> = MiddlewareOptions<Request>;

export interface SemelModuleOptions<Request = NestRequest> extends IdempotencyOptions<Request> {
  /** Defaults to a client configured by the environment. It can be injected as `Semel`. */
  client?: Semel;
}

type Options = MiddlewareOptions<never>;

const DEFAULTS = Symbol.for('the options of SemelModule.forRoot()');
const ROUTE_OPTIONS = Symbol.for('semel.options');
/** Placeholders that several callers share. */
const NOBODY = /^(|0|-1|anon(ymous(user)?)?|guest|null|undefined|\[object .*)$/i;

/** Nest has the same import, so every bundler that can build the application resolves it alike. */
async function loadTransformer() {
  try {
    return await import('class-transformer');
  } catch {
    return undefined;
  }
}
transformers.push(loadTransformer());

/** A request that holds a claim. */
interface Attempt {
  exchange: NestExchange;
  recorder: Recorder;
  /** Whether the request has passed all interceptors. */
  entered?: boolean;
  /** Whether it has also passed the pipes. */
  started?: boolean;
  /** Whether it has failed before its handler, which now cannot start. */
  rejected?: boolean;
  failure?: unknown;
}

const admitted = new WeakMap<object, Attempt>();
/** The class is the injection token, and each copy of this package has its own. */
const clientClasses = shared('nest.clients', () => new Set<typeof Semel>()).add(Semel);

/** The id of the user that a guard has set. */
function authenticatedUser({ user }: NestRequest): string | number | undefined {
  const id = user?.sub ?? user?.userId ?? user?.id;
  const isId = typeof id === 'string' || typeof id === 'bigint' || Number.isSafeInteger(id);
  return isId && !NOBODY.test(String(id)) ? id : undefined;
}

/** Unwinds the outer interceptors of a request that Semel answers itself, so that they release what they hold. */
export class IdempotencyResponse extends HttpException {
  /** @internal */
  constructor({ status }: HttpResponse) {
    super('Semel answered this request without running its handler.', status);
  }
}

shareClasses({ IdempotencyResponse });

class IdempotencyFilter implements ExceptionFilter {
  catch(_: IdempotencyResponse, host: ArgumentsHost): void {
    host.switchToHttp().getResponse().send();
  }
}
Catch(IdempotencyResponse)(IdempotencyFilter);

/** Answers a refusal, or the error of a durable function. */
class AnswerFilter implements ExceptionFilter {
  catch(error: SemelError, host: ArgumentsHost): unknown {
    if (host.getType() === 'rpc') return throwError(() => grpcStatus(error));
    if (host.getType() !== 'http') return error;
    const response = host.switchToHttp().getResponse();
    const res = response.raw ?? response;
    if (res.headersSent) return void res.destroy();
    const request = host.switchToHttp().getRequest();
    const { status, headers, body } = adapterAnswer(error, request.headers, (name) => response.getHeader(name));
    for (const [name, value] of Object.entries(headers)) response.header(name, value);
    return void response.status(status).send(Buffer.from(body));
  }
}
// Nest selects a filter with `instanceof`.
Catch(Object.defineProperty(class {}, Symbol.hasInstance, { value: isAnswerable }))(AnswerFilter);

async function admit(
  guard: Guard<never>,
  exchange: NestExchange,
  context: ExecutionContext,
): Promise<Recorder | undefined> {
  const { request, head } = exchange;
  if (!guard.applies(head.method, () => head)) return undefined;
  if (request.semel) {
    // Middleware would replay before the guards have run.
    await request.semel.release(NOT_STARTED);
    throw mountedTwice();
  }
  const decision = await guard.admit(request as never, head, await exchange.readBody(guard.settings));
  if (!decision || decision instanceof Recorder) return decision;
  const mayLeak = decision.isValue && [context.getHandler(), context.getClass()].some(hasSerializer);
  const response = mayLeak ? new Problem(PROBLEM_NOT_STORED).toResponse(guard.settings) : decision;
  exchange.answerWith(response);
  throw new IdempotencyResponse(response);
}

async function intercept(
  guard: Guard<never>,
  context: ExecutionContext,
  next: CallHandler,
): Promise<Observable<unknown>> {
  if (context.getType() !== 'http')
    throw new ConfigurationError('@Idempotent() is for HTTP routes. Use semel.run() or consume() here.');
  const exchange = new NestExchange(context.switchToHttp().getRequest(), context.switchToHttp().getResponse());
  const earlier = admitted.get(exchange.request);
  if (earlier) refuseRepeat(earlier);
  const recorder = await admit(guard, exchange, context);
  if (!recorder) return next.handle();
  const attempt: Attempt = { exchange, recorder };
  admitted.set(exchange.request, attempt);
  if (exchange.isOver) {
    await recorder.fail(new NoEffectError(NOT_STARTED));
    throw new HttpException('The request ended before its handler started.', 408);
  }
  exchange.record(recorder);
  const handled = recorder.commits.collect(() => next.handle());
  const error = (thrown: unknown): void => {
    attempt.rejected ||= !attempt.entered && isWatched(context.getHandler()) && refusesUpload(exchange, thrown);
    if (attempt.rejected) recorder.threw(new NoEffectError(NOT_STARTED));
  };
  return observe(attempt, handled.pipe(tap({ error })));
}

/** As `FileInterceptor` does. An interceptor that fails in any other way may have acted in the handler's place. */
function refusesUpload({ request }: NestExchange, error: unknown): boolean {
  return /^multipart\//i.test(request.headers['content-type'] ?? '') && [400, 413].includes(Object(error).status);
}

/** An interceptor that retries must not run the handler again under the same claim. */
function refuseRepeat({ failure }: Attempt): never {
  throw failure ?? new ConfigurationError('An interceptor must not repeat an @Idempotent() route.');
}

function observe(attempt: Attempt, handled: Observable<unknown>): Observable<unknown> {
  const { exchange, recorder } = attempt;
  return handled.pipe(
    tap({
      complete: () => recorder.returned(exchange.res.statusCode),
      error(error: unknown) {
        attempt.failure = error;
        if (attempt.rejected) return;
        if (Object(error).name === 'TimeoutError') recorder.timedOut();
        recorder.threw(error);
        // The default filter answers an error that has a statusCode with that status.
        recorder.errorHandled = !Object(error).statusCode;
      },
      // An outer timeout, or Nest cancels an Observable whose caller has left.
      unsubscribe() {
        recorder.timedOut();
        if (hasLeft(exchange.res)) void recorder.abandon(CUT_OFF);
      },
    }),
  );
}

/** Sees the handler itself, which the interceptors after the claim may repeat, abandon or answer for. */
const innermost: NestInterceptor = {
  intercept(context: ExecutionContext, next: CallHandler): Observable<unknown> {
    const attempt = admitted.get(context.switchToHttp().getRequest());
    if (!attempt) return calling.run({}, () => next.handle());
    if (attempt.entered || attempt.rejected) refuseRepeat(attempt);
    attempt.entered = true;
    // Nest runs the pipes and the handler in the async context of handle().
    const handled = calling.run(attempt, () => attempt.recorder.commits.collect(() => next.handle()));
    const handler = context.getHandler();
    const untracked = untrackedCalls(handler);
    const error = (): void => {
      attempt.rejected = !attempt.started && isWatched(handler) && untrackedCalls(handler) === untracked;
    };
    return observe(attempt, handled.pipe(tap({ error })));
  },
};

/** The options that apply to a route. */
function nearestOptions(method: object, controller: object): Options | undefined {
  return Reflect.getMetadata(ROUTE_OPTIONS, method) ?? Reflect.getMetadata(ROUTE_OPTIONS, controller);
}

/** Must run after all decorators, and before Nest builds its routes. */
function prepareRoutes(controller: object, options: Options, guard: Guard<never>): void {
  for (const [prototype, name, method] of routesOf(controller)) {
    if (nearestOptions(method, controller.constructor) !== options) continue;
    addInterceptor(method, innermost, 'last');
    documentKey(guard.settings, prototype, name, method);
    watchCalls(prototype, name, method);
  }
}

/** Each use of the decorator has its own class, so that Nest checks its options and the module at start-up. */
function interceptorFor(options: Options, inherited: () => Options, prototype: object): object {
  class IdempotencyInterceptor implements NestInterceptor {
    readonly #guard: Guard<never>;

    constructor(semel: Semel, defaults: Options) {
      const merged = routeOptions(routeOptions(defaults, inherited()), options);
      this.#guard = new Guard(
        semel,
        { ...merged, principal: merged.principal ?? authenticatedUser },
        { addsPrincipal: true, hasDefaultPrincipal: merged.principal == null },
      );
      prepareRoutes(prototype, options, this.#guard);
    }

    async intercept(context: ExecutionContext, next: CallHandler): Promise<Observable<unknown>> {
      const nearest = nearestOptions(context.getHandler(), context.getClass());
      return nearest === options ? intercept(this.#guard, context, next) : next.handle();
    }
  }
  Inject(Semel)(IdempotencyInterceptor, undefined, 0);
  Inject(DEFAULTS)(IdempotencyInterceptor, undefined, 1);
  Injectable()(IdempotencyInterceptor);
  return IdempotencyInterceptor;
}

/**
 * Protects a route, or every route of a controller. The key is claimed after the guards, and the response is recorded
 * after interceptors and exception filters. A route's options override its controller's and those of `SemelModule`.
 *
 * The handler runs at most once for a request: an interceptor that retries gets the first error again. On a replay or a
 * rejection, outer interceptors see `IdempotencyResponse`. The OpenAPI document of `@nestjs/swagger` lists the key's header.
 * A request with a key but no user is refused, unless `principal`, `credentialHeaders` or `preset` is set. A default
 * principal such as `0` or `guest` counts as no user.
 */
export function Idempotent<Request = NestRequest>(
  options: IdempotencyOptions<Request> = {},
): ClassDecorator & MethodDecorator {
  return (target: object, _name?: string | symbol, descriptor?: PropertyDescriptor): void => {
    const subject = descriptor?.value ?? target;
    const prototype: object = descriptor ? target : subject.prototype;
    const own = { ...options };
    const inherited = (): Options => (descriptor && Reflect.getMetadata(ROUTE_OPTIONS, target.constructor)) ?? {};
    Reflect.defineMetadata(ROUTE_OPTIONS, own, subject);
    // First in the list, to read an upload before FileInterceptor consumes it.
    addInterceptor(subject, interceptorFor(own, inherited, prototype), 'first');
    UseFilters(new IdempotencyFilter(), new AnswerFilter())(subject);
  };
}

/** Injects the request's `Claim`, or undefined if the request has no key. */
export const CurrentClaim: () => ParameterDecorator = createParamDecorator(
  (_: unknown, context: ExecutionContext) => context.switchToHttp().getRequest().semel,
);

/** Provides the client and the default options of `@Idempotent()`, and drains the client when the application closes. */
export class SemelModule {
  static forRoot<Request = NestRequest>({ client, ...defaults }: SemelModuleOptions<Request> = {}): DynamicModule {
    refuseRemoved(defaults);
    const otherCopies = [...clientClasses].filter((type) => type !== Semel);
    return {
      module: SemelModule,
      global: true,
      providers: [
        { provide: Semel, useFactory: () => client ?? new Semel() },
        { provide: DEFAULTS, useValue: defaults },
        { provide: 'APP_FILTER', useValue: new AnswerFilter() },
        ...otherCopies.map((provide) => ({ provide, useExisting: Semel })),
      ],
      exports: [Semel, DEFAULTS, ...otherCopies],
    };
  }

  constructor(private readonly semel: Semel) {}

  /** Other modules may close the database in the next phase. */
  beforeApplicationShutdown(): Promise<void> {
    const { worker, transport } = this.semel;
    const drain = () => transport.reports.flushForShutdown();
    return worker ? worker.shutDown(drain) : drain();
  }

  onApplicationShutdown(): Promise<void> {
    return this.semel.close();
  }
}
Inject(Semel)(SemelModule, undefined, 0);
Module({})(SemelModule);

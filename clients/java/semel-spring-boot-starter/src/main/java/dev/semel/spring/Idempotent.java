package dev.semel.spring;

import dev.semel.OnFailure;
import dev.semel.servlet.FingerprintMode;
import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Makes a method take effect at most once for each key.
 *
 * <p>On a Spring MVC handler, the key is the {@code Idempotency-Key} header and the HTTP response is replayed.
 * With {@link #key}, on any bean, the key comes from the arguments and the return value is replayed. As with
 * {@code @Transactional}, a call from within the same object is not intercepted.
 *
 * <p>Handlers. POST, PUT, PATCH and DELETE are protected. Records are named by the request's path, so a deploy may
 * change the mappings. A key that ran at one mapping gets 422 at another with the same path variables, unless the
 * fingerprint is NONE. A request that a filter, an interceptor or {@code @PreAuthorize} denies leaves no record, and a
 * {@code @PostAuthorize} denial is a failure after the effect. Guests, and principal objects that have only a
 * {@code toString}, are refused unless {@code semel.http.credential-headers} names what tells them apart.
 *
 * <p>Listeners. Of a {@code ConsumerRecord} or {@code Message}, only the body is the payload. A waiting message asks
 * Semel again after 0.25 to 5 s, until its container stops. This also holds for a bean that the listener calls, which
 * is how to protect each message of a batch.
 *
 * <p>Kafka. A consumer group seeks back; with a transaction manager, that replaces the {@code AfterRollbackProcessor}.
 * An {@code Acknowledgment} takes effect after the commit and is sent for a replay; throw {@code NoEffectException} in
 * place of {@code nack}. A share group needs {@code ShareAckMode.EXPLICIT}, and by default gives
 * up after five failed deliveries. Turn on {@code shareAutoRenewLocks} yourself if its listener only calls an annotated
 * bean.
 *
 * <p>RabbitMQ. A message waits in the consumer for up to 25 minutes of each delivery, and that of a held key is
 * requeued after 1 s. After 10 deliveries, a copy through the default exchange replaces it. The listener still sees the
 * first exchange and routing key, but the broker dead-letters a copy under the queue's name unless you set
 * {@code dead-letter-routing-key}. No copy is made for a {@code Queue} bean with {@code x-dead-letter-exchange}. If a
 * policy sets the exchange, set {@code default-requeue-rejected=false} to dead-letter the messages of held keys. The
 * message waits in the consumer instead if the broker refuses the copy, if it has a {@code user-id}, if the listener
 * requeues it with {@code multiple}, or if the container uses transactions, batches or post-processors. In the AUTO
 * mode, the delivery limit then lasts about four hours.
 */
@Documented
@Target(ElementType.METHOD)
@Retention(RetentionPolicy.RUNTIME)
public @interface Idempotent {
    /** The operation's name. Required with {@link #key}; for a handler the default is its HTTP method and path. */
    String operation() default "";

    /** The operation's earlier names. A key that ran under one of them does not run again. */
    String[] formerly() default {};

    /** With {@link #key}: whether to keep code that still uses a former name from running the key too. */
    boolean reserveFormer() default true;

    /** A SpEL expression over the arguments that gives the key, such as {@code #order.id}. */
    String key() default "";

    /** With {@link #key}: SpEL for what must be the same in a retry. Default: the argument, or the list of them. */
    String payload() default "";

    /**
     * With {@link #key}: SpEL for the user or account that the key belongs to.
     *
     * <p>Without it and {@code shared}, a handler whose key comes from a {@code @RequestHeader} gives each user their
     * own keys. A handler with another key, and a bean whose key is the request's {@code Idempotency-Key}, give another
     * user a conflict. Guests differ by {@code Authorization} or session id. A guest's own key is refused unless
     * {@code semel.http.credential-headers} is set, whose headers then count too. Any other bean gives all users the
     * same result.
     */
    String principal() default "";

    /** Whether a caller who knows the key and the request may get another caller's result. */
    boolean shared() default false;

    /**
     * With {@link #key}: SpEL for when the sender created the key, as an Instant, a Date or epoch milliseconds.
     *
     * <p>Take it from the payload, because a republished message gets a new timestamp.
     */
    String createdAt() default "";

    /** With {@link #key}: how long to wait for a concurrent call's result, such as {@code 10s}. */
    String maxWait() default "";

    /** JSON pointers to parts of the body or payload that may differ in a retry. */
    String[] ignore() default {};

    /**
     * For a handler: whether a request without a key gets 400 instead of running unprotected. A {@link #preset} decides
     * this unless it is false, and a {@link #duplicateWindow} protects such requests instead.
     */
    boolean required() default true;

    /**
     * What a retry does after a failure: one value. Default: what the policy says. RECEIPT runs the method in a
     * transaction with a receipt, and promises that this transaction is its whole effect.
     *
     * <p>A handler with RECEIPT commits its response with its writes. An exception, or a status that is not recorded,
     * rolls back; the response of an {@code @ExceptionHandler} then counts by its status. If a first attempt fails in
     * that way, its key is freed, except behind the proxy. A redirect or a template is rendered before the commit, and
     * so before an interceptor's {@code postHandle}. Forwards, asynchronous results and an enclosing transaction are
     * refused. Without RECEIPT, the result of a method that returns is recorded even if its own transaction rolled
     * back, as after a caught SQL error on PostgreSQL.
     *
     * <p>{@code @Retryable} repeats a handler after any exception only with RESEND or RETRY, and otherwise only after
     * {@code NoEffectException}. Retry advice that is ordered inside Semel's then stops start-up.
     */
    OnFailure[] onFailure() default {};

    /** With RESEND: a little less than the provider remembers an idempotency key, such as {@code 23h}. */
    String resendFor() default "";

    /** Overrides {@code semel.service}. */
    String service() default "";

    /** Whether to store the payload, or a handler's HTTP request, for the resolver. */
    boolean keepRequest() default false;

    /** For a handler: further request headers to keep. */
    String[] keepHeaders() default {};

    /** For a handler: whether to keep the requests of callers without a principal too. */
    boolean keepAnonymous() default false;

    /** How long a crash goes unnoticed, such as {@code 30s}. */
    String lease() default "";

    /** How long the result is replayed, such as {@code 7d}. */
    String replayWindow() default "";

    /** How long the key cannot run again, such as {@code 30d}. */
    String evidenceWindow() default "";

    /** For a handler: the key's parts, like {@code json:/id}, {@code form:id}, {@code query:id}, {@code header:Id}. */
    String[] keyFrom() default {};

    /** For a handler: how long the same request is a retry whatever its key, such as {@code 10s}. */
    String duplicateWindow() default "";

    /** For a handler: a webhook's sender, such as {@code stripe-webhook}. It needs {@link #releaseOn} here too. */
    String preset() default "";

    /** For a handler: headers that tell a webhook's subscribers apart. */
    String[] subscriberHeaders() default {};

    /** For a handler: what must be the same in a retry. One value; by default the request. */
    FingerprintMode[] fingerprint() default {};

    /** For a handler: request headers that must be the same in a retry. */
    String[] fingerprintHeaders() default {};

    /**
     * For a handler: statuses that always come before any effect, and so free the key. For a webhook, list those of its
     * signature check and body parser. If no user is identified, list 401 here or in {@link #inFlightStatuses}.
     */
    int[] releaseOn() default {};

    /** For a handler: further statuses that are replayed. */
    int[] recordStatuses() default {};

    /** For a handler: further statuses after which the work may still be running. */
    int[] inFlightStatuses() default {};

    /** For a handler: further response headers to replay. */
    String[] recordHeaders() default {};

    /** For a handler: how long a retry without {@code Prefer: wait} waits for the first request. */
    String defaultWait() default "";
}

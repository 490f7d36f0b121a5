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

    /** With {@link #key}: SpEL for the user or account that the key belongs to. */
    String principal() default "";

    /** Whether a caller who knows the key and the request may get another caller's result. */
    boolean shared() default false;

    /** With {@link #key}: SpEL for when the sender created the key, as an Instant, a Date or epoch milliseconds. */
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
     * Promises that each of the method's effects is in a step, so that it may run again after any failure. A handler
     * takes a {@link dev.semel.Steps} parameter, and needs a signed-in user. With {@link #key}, call
     * {@link CurrentClaim#steps}.
     */
    boolean steps() default false;

    /** For a handler with {@link #steps}: whether callers need not be signed in. */
    boolean anonymous() default false;

    /**
     * What a retry does after a failure: one value. Default: what the policy says. RECEIPT runs the method in a
     * transaction with a receipt, and promises that this transaction is its whole effect.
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

    /** For a handler: a webhook's sender, such as {@code stripe-webhook}. */
    String preset() default "";

    /** For a handler: headers that tell a webhook's subscribers apart. */
    String[] subscriberHeaders() default {};

    /** For a handler: what must be the same in a retry. One value; by default the request. */
    FingerprintMode[] fingerprint() default {};

    /** For a handler: request headers that must be the same in a retry. */
    String[] fingerprintHeaders() default {};

    /** For a handler: further statuses that free the key. */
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

package dev.semel.spring;

import dev.semel.OnFailure;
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
    /** The operation's name. Required with {@link #key}; for a handler the default is its HTTP method and pattern. */
    String operation() default "";

    /** A SpEL expression over the arguments that gives the key, such as {@code #order.id}. */
    String key() default "";

    /** With {@link #key}: SpEL for what must be the same in a retry. Default: the argument, or the list of them. */
    String payload() default "";

    /** With {@link #key}: SpEL for the user or account that the key belongs to. */
    String principal() default "";

    /** With {@link #key}: how long to wait for a concurrent call's result, such as {@code 10s}. */
    String maxWait() default "";

    /** JSON pointers to parts of the body or payload that may differ in a retry. */
    String[] ignore() default {};

    /** For a handler: whether a request without the header gets 400 instead of running unprotected. */
    boolean required() default true;

    /** What a retry does after a failure: one of HOLD, RESEND and RETRY. Default: what the policy says. */
    OnFailure[] onFailure() default {};

    /** With RESEND: how long the provider remembers an idempotency key, such as {@code 24h}. */
    String resendFor() default "";

    /** Overrides {@code semel.service}. */
    String service() default "";

    /** Whether to store the payload, or a handler's HTTP request, for the resolver. */
    boolean keepRequest() default false;

    /** For a handler: further request headers to keep. */
    String[] keepHeaders() default {};
}

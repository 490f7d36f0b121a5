package dev.semel.spring;

import dev.semel.Claim;
import dev.semel.MiddlewareSupport;
import dev.semel.OnFailure;
import dev.semel.exception.NoEffectException;
import dev.semel.servlet.IdempotencyFilter;
import java.lang.reflect.Method;
import java.net.ConnectException;
import java.util.List;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.StaticMethodMatcherPointcut;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.dao.ConcurrencyFailureException;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;

/** Keeps a retry annotation from repeating a handler's effect under the one claim of its request. */
final class HandlerRetries extends StaticMethodMatcherPointcut implements MethodInterceptor {
    private static final String[] RETRIES = {"org.springframework.retry.annotation.Retryable",
        "org.springframework.resilience.annotation.Retryable", "io.github.resilience4j.retry.annotation.Retry"};
    private static final Pattern RETRY_ADVICE = Pattern.compile("Retry\\w*(Interceptor|Aspect)");
    private static final Log LOG = LogFactory.getLog(HandlerRetries.class);

    static boolean isRetried(Method method, Class<?> bean) {
        return Libraries.isAnnotated(method, RETRIES) || Libraries.isAnnotated(bean, RETRIES);
    }

    /** Warns at startup where a retry may repeat an effect. Refusing would stop programs whose retries are safe. */
    static void warnIfUnsafe(Method method, Object bean, Idempotent annotation) {
        List<OnFailure> declared = List.of(annotation.onFailure());
        if (!isRetried(method, AopUtils.getTargetClass(bean))
                || declared.contains(OnFailure.RESEND) || declared.contains(OnFailure.RETRY)) {
            return;
        }
        if (bean instanceof Advised proxy && Stream.of(proxy.getAdvisors()).map(Advisor::getAdvice)
                .dropWhile(advice -> !(annotation.key().isEmpty()
                        ? advice instanceof HandlerRetries : advice instanceof KeyedMethodInterceptor))
                .anyMatch(advice -> RETRY_ADVICE.matcher(advice.toString()).find())) {
            LOG.warn("The retries of " + method + " run inside its claim, so each may repeat its effect. "
                    + "Give the retry advice an order below Ordered.LOWEST_PRECEDENCE - 1.");
        } else if (declared.isEmpty() && annotation.key().isEmpty()) {
            LOG.warn(method + " has a retry annotation and no onFailure, so it runs again after a refused connection, "
                    + "a database conflict or once it has read its downstream key, and may repeat an earlier effect. "
                    + "Set onFailure to HOLD, or to RESEND or RETRY if repeating all of it is safe.");
        }
    }

    @Override
    public boolean matches(Method invoked, Class<?> target) {
        Method method = AopUtils.getMostSpecificMethod(invoked, target);
        Idempotent found = AnnotatedElementUtils.findMergedAnnotation(method, Idempotent.class);
        return found != null && found.key().isEmpty() && isRetried(method, target);
    }

    @Override
    public Object invoke(MethodInvocation invocation) throws Throwable {
        if (!(RequestContextHolder.getRequestAttributes() instanceof ServletRequestAttributes current)
                || !(current.getRequest().getAttribute(IdempotencyFilter.CLAIM_ATTRIBUTE) instanceof Claim claim)) {
            return invocation.proceed();
        }
        String attribute = HandlerRetries.class.getName() + invocation.getMethod();
        Throwable earlier = (Throwable) current.getRequest().getAttribute(attribute);
        if (earlier != null && !mayRepeat(claim, earlier)) {
            LOG.warn("Not repeating " + invocation.getMethod() + ", which may have taken effect. "
                    + "If repeating it is safe, set onFailure to RESEND or RETRY, or throw NoEffectException.");
            throw earlier;
        }
        try {
            return invocation.proceed();
        } catch (Throwable e) {
            if (MiddlewareSupport.unwrap(e) instanceof NoEffectException) {
                // It would free the key, but says nothing about an earlier try.
                throw earlier == null || wasRefused(earlier) ? e : earlier;
            }
            if (earlier == null || wasRefused(earlier)) {
                current.getRequest().setAttribute(attribute, e);
            }
            throw e;
        }
    }

    /** Release 0.2.0 had no onFailure, so without one the usual safe retries of that release still run. */
    private static boolean mayRepeat(Claim claim, Throwable failure) {
        return claim.onFailure().map(method -> method == OnFailure.RESEND || method == OnFailure.RETRY)
                .orElseGet(() -> MiddlewareSupport.gaveDownstreamKey(claim) || wasRefused(failure));
    }

    private static boolean wasRefused(Throwable failure) {
        return Redelivery.causes(failure).anyMatch(cause -> cause instanceof ConnectException
                || Libraries.TRANSACTIONS && (cause instanceof ConcurrencyFailureException
                        || cause instanceof DataIntegrityViolationException));
    }
}

package dev.semel.spring;

import dev.semel.Claim;
import dev.semel.OnFailure;
import dev.semel.internal.Throwables;
import dev.semel.exception.NoEffectException;
import dev.semel.servlet.IdempotencyFilter;
import java.lang.reflect.Method;
import java.util.Set;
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
import org.springframework.util.Assert;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;

/** Keeps a retry annotation from repeating a handler's effect under the one claim of its request. */
final class HandlerRetries extends StaticMethodMatcherPointcut implements MethodInterceptor {
    private static final String[] RETRIES = {"org.springframework.retry.annotation.Retryable",
        "org.springframework.resilience.annotation.Retryable", "io.github.resilience4j.retry.annotation.Retry"};
    private static final Pattern RETRY_ADVICE = Pattern.compile("Retry\\w*(Interceptor|Aspect)");
    private static final Set<OnFailure> REPEATING = Set.of(OnFailure.RESEND, OnFailure.RETRY);
    private static final Log LOG = LogFactory.getLog(HandlerRetries.class);

    static boolean isRetried(Method method, Class<?> bean) {
        return Libraries.isAnnotated(method, RETRIES) || Libraries.isAnnotated(bean, RETRIES);
    }

    /** Stops start-up if retries would run inside the claim, where nothing sees them, and repeating is not safe. */
    static void requireGuarded(Method method, Object bean, Idempotent annotation) {
        if (isRetried(method, AopUtils.getTargetClass(bean))
                && Stream.of(annotation.onFailure()).noneMatch(REPEATING::contains) && bean instanceof Advised proxy) {
            Assert.state(Stream.of(proxy.getAdvisors()).map(Advisor::getAdvice)
                    .dropWhile(advice -> !(annotation.key().isEmpty()
                            ? advice instanceof HandlerRetries : advice instanceof KeyedMethodInterceptor))
                    .noneMatch(advice -> RETRY_ADVICE.matcher(advice.toString()).find()),
                    () -> "The retries of " + method + " run inside its claim, so each may repeat its effect. Give the "
                            + "retry advice an order below Ordered.LOWEST_PRECEDENCE - 1, or set onFailure to RESEND "
                            + "or RETRY if repeating all of it is safe.");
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
        if (earlier != null && claim.onFailure().filter(REPEATING::contains).isEmpty()) {
            LOG.warn("Not repeating " + invocation.getMethod() + ", which may have taken effect. "
                    + "If repeating it is safe, set onFailure to RESEND or RETRY, or throw NoEffectException.");
            throw earlier;
        }
        try {
            return invocation.proceed();
        } catch (Throwable e) {
            if (Throwables.unwrap(e) instanceof NoEffectException) {
                // It would free the key, but says nothing about an earlier try.
                throw earlier == null ? e : earlier;
            }
            if (earlier == null) {
                current.getRequest().setAttribute(attribute, e);
            }
            throw e;
        }
    }
}

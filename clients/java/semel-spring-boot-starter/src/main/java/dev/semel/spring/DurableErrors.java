package dev.semel.spring;

import dev.semel.MiddlewareSupport;
import dev.semel.internal.Throwables;
import dev.semel.exception.PendingException;
import dev.semel.exception.SemelException;
import dev.semel.servlet.ClaimGate;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Objects;
import java.util.stream.Stream;
import org.springframework.context.ApplicationContext;
import org.springframework.core.Ordered;
import org.springframework.web.method.ControllerAdviceBean;
import org.springframework.web.method.HandlerMethod;
import org.springframework.web.method.annotation.ExceptionHandlerMethodResolver;
import org.springframework.web.servlet.HandlerExceptionResolver;
import org.springframework.web.servlet.ModelAndView;

/**
 * Answers refusals and the errors of durable functions, unless the application has a handler for Semel's exception.
 * It comes first because Spring also matches an exception's causes: a handler for an optimistic lock, or a catch-all,
 * would report a pending call as failed.
 */
record DurableErrors(ApplicationContext context) implements HandlerExceptionResolver, Ordered {
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE + 1;
    }

    @Override
    public ModelAndView resolveException(
            HttpServletRequest request, HttpServletResponse response, Object handler, Exception thrown) {
        if (!(Throwables.unwrap(thrown) instanceof SemelException error)
                || !MiddlewareSupport.isAnswerable(error)) {
            return null;
        }
        if (hasOwnHandler(handler, error)) {
            return context.getBeanProvider(HandlerExceptionResolver.class).orderedStream()
                    .filter(other -> !(other instanceof DurableErrors))
                    .map(other -> other.resolveException(request, response, handler, withoutCause(error)))
                    .filter(Objects::nonNull).findFirst().orElseGet(() -> answer(error, request, response));
        }
        return answer(error, request, response);
    }

    private static ModelAndView answer(Exception error, HttpServletRequest request, HttpServletResponse response) {
        try {
            return ClaimGate.answer(error, request, response) ? new ModelAndView() : null;
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    private boolean hasOwnHandler(Object handler, SemelException error) {
        Class<?> controller = handler instanceof HandlerMethod method ? method.getBeanType() : null;
        Stream<Class<?>> advice = ControllerAdviceBean.findAnnotatedBeans(context).stream()
                .filter(bean -> bean.isApplicableToBeanType(controller)).map(ControllerAdviceBean::getBeanType);
        return Stream.concat(Stream.ofNullable(controller), advice).map(ExceptionHandlerMethodResolver::new)
                .anyMatch(methods -> !Objects.equals(methods.resolveMethodByExceptionType(error.getClass()),
                        methods.resolveMethodByExceptionType(RuntimeException.class)));
    }

    private static SemelException withoutCause(SemelException error) {
        if (!(error instanceof PendingException pending) || error.getCause() == null) {
            return error;
        }
        PendingException copy = new PendingException(pending.reason(), pending.held().orElse(null),
                pending.retryAfter().orElse(null), null, pending.isAccepted(), pending.waitsUntil().orElse(null),
                pending.json().orElse(null), pending.state().orElse(null));
        copy.addSuppressed(pending.getCause());
        return copy;
    }
}

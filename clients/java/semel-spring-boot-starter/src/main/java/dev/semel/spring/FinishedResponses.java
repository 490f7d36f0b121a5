package dev.semel.spring;

import com.fasterxml.jackson.annotation.JsonView;
import dev.semel.MiddlewareSupport;
import dev.semel.Outcome;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.BiFunction;
import org.apache.commons.logging.LogFactory;
import org.springframework.context.ApplicationContext;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpOutputMessage;
import org.springframework.http.MediaType;
import org.springframework.http.converter.HttpMessageConverter;
import org.springframework.web.ErrorResponse;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.method.ControllerAdviceBean;
import org.springframework.web.method.HandlerMethod;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerAdapter;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerMapping;
import org.springframework.web.servlet.mvc.method.annotation.ResponseBodyAdvice;

/** Renders what {@code Steps.finish} records for a route, so that a replay shows no field that the route hides. */
record FinishedResponses(ApplicationContext context) implements BiFunction<String, Object, Outcome> {
    @Override
    @SuppressWarnings("unchecked")
    public Outcome apply(String operation, Object value) {
        if (value instanceof Throwable error) {
            return refusal(error);
        }
        HttpMessageConverter<Object> converter = (HttpMessageConverter<Object>) context
                .getBeanProvider(RequestMappingHandlerAdapter.class).orderedStream()
                .flatMap(adapter -> adapter.getMessageConverters().stream())
                .filter(one -> one.canWrite(Map.class, MediaType.APPLICATION_JSON)).findFirst().orElse(null);
        List<HandlerMethod> handlers = handlersOf(operation);
        if (converter == null || handlers.isEmpty()) {
            return null;
        }
        if (handlers.stream().anyMatch(handler -> isFiltered(handler, converter))) {
            return withoutBody(operation, "its route has a JsonView or a ResponseBodyAdvice");
        }
        Buffer written = new Buffer(new HttpHeaders(), new ByteArrayOutputStream());
        try {
            converter.write(value, MediaType.APPLICATION_JSON, written);
        } catch (IOException | RuntimeException e) {
            return withoutBody(operation, value.getClass().getName() + " is not JSON-serializable");
        }
        return Outcome.of(200, MediaType.APPLICATION_JSON_VALUE, written.getBody().toByteArray());
    }

    private record Buffer(HttpHeaders getHeaders, ByteArrayOutputStream getBody) implements HttpOutputMessage {
    }

    private static Outcome withoutBody(String operation, String why) {
        LogFactory.getLog(FinishedResponses.class).warn("A request of " + operation + " is finished without its "
                + "response, because " + why + ". Return an Outcome with the response's own body.");
        return Outcome.notStored(200);
    }

    /** Spring hides an exception's reason by default, so only the status is shown. */
    private static Outcome refusal(Throwable error) {
        ResponseStatus declared = AnnotatedElementUtils.findMergedAnnotation(error.getClass(), ResponseStatus.class);
        int status = error instanceof ErrorResponse response ? response.getStatusCode().value()
                : declared == null ? 0 : declared.code().value();
        return status == 0 ? null : Outcome.of(status, "application/problem+json", "{\"status\":" + status + "}");
    }

    /** The handlers with steps that have this operation, or all of them if none is known to. */
    private List<HandlerMethod> handlersOf(String operation) {
        List<HandlerMethod> all = new ArrayList<>();
        List<HandlerMethod> named = new ArrayList<>();
        for (RequestMappingHandlerMapping mapping : context.getBeanProvider(RequestMappingHandlerMapping.class)) {
            mapping.getHandlerMethods().forEach((route, handler) -> {
                Idempotent found = HandlerFilter.annotation(handler);
                if (found != null && found.steps()) {
                    all.add(handler);
                    if (found.operation().equals(operation) || route.getPatternValues().stream()
                            .anyMatch(path -> operation.endsWith(" " + MiddlewareSupport.foldPath(path)))) {
                        named.add(handler);
                    }
                }
            });
        }
        return named.isEmpty() ? all : named;
    }

    @SuppressWarnings("unchecked")
    private boolean isFiltered(HandlerMethod handler, HttpMessageConverter<?> converter) {
        var type = (Class<? extends HttpMessageConverter<?>>) converter.getClass();
        return handler.hasMethodAnnotation(JsonView.class) || ControllerAdviceBean.findAnnotatedBeans(context).stream()
                .filter(bean -> bean.isApplicableToBeanType(handler.getBeanType())
                        && ResponseBodyAdvice.class.isAssignableFrom(bean.getBeanType()))
                .anyMatch(bean -> ((ResponseBodyAdvice<?>) bean.resolveBean()).supports(handler.getReturnType(), type));
    }
}

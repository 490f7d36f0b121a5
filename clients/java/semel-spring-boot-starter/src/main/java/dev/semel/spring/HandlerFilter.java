package dev.semel.spring;

import dev.semel.Claim;
import dev.semel.exception.ConfigurationException;
import dev.semel.servlet.ClaimGate;
import dev.semel.servlet.IdempotencyFilter;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.reflect.Method;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.util.Assert;
import org.springframework.util.function.SingletonSupplier;
import org.springframework.web.method.HandlerMethod;
import org.springframework.web.servlet.HandlerExecutionChain;
import org.springframework.web.servlet.HandlerInterceptor;
import org.springframework.web.servlet.HandlerMapping;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerMapping;
import org.springframework.web.util.ServletRequestPathUtils;

/** Finds the handler that a request will reach, and applies an {@link IdempotencyFilter} if it is annotated. */
final class HandlerFilter implements Filter, HandlerInterceptor {
    private static final String FILTER_ATTRIBUTE = HandlerFilter.class.getName();
    private static final String PASSED_ATTRIBUTE = FILTER_ATTRIBUTE + ".passed";
    private static final String VARIABLES_ATTRIBUTE = FILTER_ATTRIBUTE + ".variables";
    private static final List<String> METHODS = List.of("POST", "PUT", "PATCH", "DELETE");
    private static final Log LOG = LogFactory.getLog(HandlerFilter.class);

    private final Supplier<IdempotencyFilter.Builder> builders;
    private final Supplier<List<RequestMappingHandlerMapping>> mappings;
    private final Map<Route, IdempotencyFilter> filters = new ConcurrentHashMap<>();

    HandlerFilter(Supplier<IdempotencyFilter.Builder> builders, Supplier<List<RequestMappingHandlerMapping>> mappings) {
        this.builders = builders;
        this.mappings = SingletonSupplier.of(mappings);
    }

    private record Route(RequestMappingHandlerMapping mapping, Method method, Class<?> bean, Idempotent annotation) {
        List<String> patterns() {
            return mapping.getHandlerMethods().entrySet().stream()
                    .filter(e -> e.getValue().getMethod().equals(method) && e.getValue().getBeanType() == bean)
                    .flatMap(e -> e.getKey().getPatternValues().stream())
                    .distinct()
                    .toList();
        }
    }

    @Override
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        request.setAttribute(PASSED_ATTRIBUTE, true);
        if (request.getDispatcherType() == DispatcherType.REQUEST) {
            findRoute((HttpServletRequest) request)
                    .map(route -> filters.computeIfAbsent(route, this::createFilter))
                    .ifPresent(filter -> request.setAttribute(FILTER_ATTRIBUTE, filter));
        }
        if (!(request.getAttribute(FILTER_ATTRIBUTE) instanceof IdempotencyFilter filter)) {
            chain.doFilter(request, response);
            return;
        }
        filter.doFilter(request, response, (buffered, recording) -> {
            Claim outer = CurrentClaim.swap((Claim) buffered.getAttribute(IdempotencyFilter.CLAIM_ATTRIBUTE));
            try {
                chain.doFilter(buffered, recording);
            } finally {
                CurrentClaim.swap(outer);
            }
        });
    }

    /** Fails closed if a request reaches an annotated handler by a way that the filter did not foresee. */
    @Override
    public boolean preHandle(HttpServletRequest request, HttpServletResponse response, Object handler) {
        if (request.getDispatcherType() == DispatcherType.REQUEST
                && request.getAttribute(ClaimGate.ATTRIBUTE) instanceof ClaimGate gate && gate.isAnswered()) {
            return false;
        }
        if (annotation(handler) == null) {
            return true;
        }
        Assert.state(request.getAttribute(PASSED_ATTRIBUTE) != null,
                () -> handler + " is @Idempotent, but the request did not pass the servlet filter semelFilter. "
                        + "With MockMvc, use @AutoConfigureMockMvc and leave addFilters on, or call addFilters("
                        + "context.getBean(\"semelFilter\", FilterRegistrationBean.class).getFilter()) on its builder");
        Assert.state(request.getAttribute(FILTER_ATTRIBUTE) != null,
                () -> handler + " is @Idempotent, so it must be requested with one of " + METHODS
                        + ", and not through a forward or a later filter that rewrites the path");
        return true;
    }

    /** Creates the filters of all known handlers, so that a wrong setting stops the application's startup. */
    void createFilters() {
        for (RequestMappingHandlerMapping mapping : mappings.get()) {
            for (HandlerMethod handler : mapping.getHandlerMethods().values()) {
                try {
                    route(mapping, handler).ifPresent(route -> filters.computeIfAbsent(route, this::createFilter));
                } catch (IllegalArgumentException | ConfigurationException e) {
                    throw new IllegalStateException("Invalid @Idempotent on " + handler + ": " + e.getMessage(), e);
                }
            }
        }
    }

    private static Optional<Route> route(RequestMappingHandlerMapping mapping, HandlerMethod handler) {
        return Optional.ofNullable(annotation(handler))
                .map(marker -> new Route(mapping, handler.getMethod(), handler.getBeanType(), marker));
    }

    private Optional<Route> findRoute(HttpServletRequest request) {
        if (!METHODS.contains(request.getMethod())) {
            return Optional.empty();
        }
        try {
            HttpServletRequest probe = new Probe(request);
            ServletRequestPathUtils.parseAndCache(probe);
            for (RequestMappingHandlerMapping mapping : mappings.get()) {
                HandlerExecutionChain found = mapping.getHandler(probe);
                if (found != null && found.getHandler() instanceof HandlerMethod handler) {
                    request.setAttribute(VARIABLES_ATTRIBUTE, pathVariables(probe));
                    return route(mapping, handler);
                }
            }
        } catch (Exception e) {
            LOG.debug("No handler accepts this request; leaving the error to Spring MVC", e);
        }
        return Optional.empty();
    }

    private IdempotencyFilter createFilter(Route route) {
        IdempotencyFilter.Builder builder =
                builders.get().methods(METHODS.toArray(String[]::new)).deferClaim(Callers::user, Libraries.SECURITY);
        HandlerAttributes.check(route.annotation(), route.method(), route.bean());
        HandlerAttributes.apply(route.annotation(), builder);
        if (route.annotation().operation().isEmpty()) {
            builder.handlerPatterns(route.patterns(), request -> (String) request.getAttribute(VARIABLES_ATTRIBUTE));
        }
        return builder.build();
    }

    /** Only the values, because a handler's patterns may name and order them differently. */
    private static String pathVariables(HttpServletRequest probe) {
        return probe.getAttribute(HandlerMapping.URI_TEMPLATE_VARIABLES_ATTRIBUTE) instanceof Map<?, ?> variables
                ? variables.values().stream().map(String::valueOf).sorted().collect(Collectors.joining("/")) : "";
    }

    static Idempotent annotation(Object handler) {
        Idempotent found = handler instanceof HandlerMethod m ? m.getMethodAnnotation(Idempotent.class) : null;
        return found != null && found.key().isEmpty() ? found : null;
    }

    /** Keeps the attributes that a handler lookup sets away from the real request. */
    private static final class Probe extends HttpServletRequestWrapper {
        private final Map<String, Object> attributes = new HashMap<>();

        Probe(HttpServletRequest request) {
            super(request);
        }

        @Override
        public Object getAttribute(String name) {
            return attributes.getOrDefault(name, super.getAttribute(name));
        }

        @Override
        public void setAttribute(String name, Object value) {
            attributes.put(name, value);
        }

        @Override
        public void removeAttribute(String name) {
            attributes.put(name, null);
        }
    }
}

package dev.semel.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.function.Consumer;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.springframework.util.AntPathMatcher;
import org.springframework.web.bind.annotation.RequestMethod;
import org.springframework.web.servlet.mvc.method.RequestMappingInfo;
import org.springframework.web.servlet.mvc.method.annotation.RequestMappingHandlerMapping;

/**
 * Refuses a status or cancel that names one of this application's handlers by a path that its records do not have.
 * The store would answer that nothing has happened, while the request runs.
 *
 * @param prefix the context path and the dispatcher's path
 */
record RouteNames(List<RequestMappingHandlerMapping> mappings, String prefix) implements Consumer<List<String>> {
    private static final Pattern ROUTE = Pattern.compile("([A-Za-z]+) (/[^?]*).*");
    private static final AntPathMatcher PATHS = new AntPathMatcher();

    /** Takes the operation, and then the other names that the call lists. */
    @Override
    public void accept(List<String> given) {
        Matcher route = ROUTE.matcher(given.get(0));
        if (!route.matches()) {
            return;
        }
        String path = route.group(2);
        List<String> actual = new ArrayList<>(operations(route.group(1), path, prefix + path, given.get(0)));
        if (!prefix.isEmpty() && path.startsWith(prefix + "/")) {
            actual.addAll(operations(route.group(1), path.substring(prefix.length()), path, given.get(0)));
        }
        if (!actual.isEmpty() && actual.stream().noneMatch(given::contains)) {
            throw new IllegalArgumentException("The requests to " + given.get(0) + " have the operation '"
                    + actual.get(0) + "'. Give that as the operation.");
        }
    }

    /** The operations of the handlers that a request with this path inside the application may reach. */
    private List<String> operations(String method, String inner, String whole, String given) {
        String byPath = given.startsWith(method + " " + whole) ? given : method + " " + whole;
        return mappings.stream().flatMap(mapping -> mapping.getHandlerMethods().entrySet().stream())
                .filter(handler -> matches(handler.getKey(), method, inner))
                .flatMap(handler -> Stream.ofNullable(HandlerFilter.annotation(handler.getValue())))
                .map(annotation -> annotation.operation().isEmpty() ? byPath : annotation.operation())
                .toList();
    }

    private static boolean matches(RequestMappingInfo mapping, String method, String path) {
        Set<RequestMethod> methods = mapping.getMethodsCondition().getMethods();
        return (methods.isEmpty() || methods.stream().map(Enum::name).anyMatch(method.toUpperCase(Locale.ROOT)::equals))
                && mapping.getPatternValues().stream().anyMatch(pattern -> PATHS.match(pattern, path));
    }
}

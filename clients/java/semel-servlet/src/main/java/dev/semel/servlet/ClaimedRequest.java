package dev.semel.servlet;

import jakarta.servlet.AsyncContext;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Collections;
import java.util.Enumeration;
import java.util.List;

/** Tells the exchange of asynchronous completion and of handled exceptions, and hides the proxy's attempt id. */
final class ClaimedRequest extends BufferedRequest {
    private final Exchange exchange;
    private volatile AsyncContext async;

    ClaimedRequest(HttpServletRequest request, RequestBody body, Exchange exchange) {
        super(request, body, exchange.response());
        this.exchange = exchange;
    }

    @Override
    public void setAttribute(String name, Object value) {
        // Noted now, because Spring removes the attribute once it has rendered an error view.
        if (value instanceof Throwable error && HandledErrors.ATTRIBUTES.contains(name)) {
            exchange.onHandledError(error);
        }
        super.setAttribute(name, value);
    }

    @Override
    public String getHeader(String name) {
        return Rules.HEADER_CLAIM.equalsIgnoreCase(name) ? null : super.getHeader(name);
    }

    @Override
    public Enumeration<String> getHeaders(String name) {
        return Rules.HEADER_CLAIM.equalsIgnoreCase(name) ? Collections.emptyEnumeration() : super.getHeaders(name);
    }

    @Override
    public Enumeration<String> getHeaderNames() {
        List<String> names = Collections.list(super.getHeaderNames());
        names.removeIf(Rules.HEADER_CLAIM::equalsIgnoreCase);
        return Collections.enumeration(names);
    }

    @Override
    public AsyncContext startAsync(ServletRequest request, ServletResponse response) {
        AsyncContext context = super.startAsync(request, response);
        exchange.continueAsync(context);
        InvocationHandler recordFirst = (proxy, method, args) -> {
            if (method.getName().equals("complete")) {
                exchange.finishAsync();
            }
            try {
                return method.getName().equals("equals") ? proxy == args[0] : method.invoke(context, args);
            } catch (InvocationTargetException e) {
                throw e.getCause();
            } finally {
                if (List.of("complete", "dispatch").contains(method.getName())) {
                    exchange.endAsync();
                }
            }
        };
        Class<?>[] types = {AsyncContext.class};
        async = (AsyncContext) Proxy.newProxyInstance(getClass().getClassLoader(), types, recordFirst);
        return async;
    }

    @Override
    public AsyncContext getAsyncContext() {
        return async == null ? super.getAsyncContext() : async;
    }
}

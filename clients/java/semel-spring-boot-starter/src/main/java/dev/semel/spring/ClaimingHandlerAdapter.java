package dev.semel.spring;

import dev.semel.Claim;
import dev.semel.JdbcReceipts;
import dev.semel.servlet.ClaimGate;
import dev.semel.servlet.IdempotencyFilter;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.reflect.Modifier;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.interceptor.ExposeInvocationInterceptor;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.core.Ordered;
import org.springframework.core.PriorityOrdered;
import org.springframework.util.Assert;
import org.springframework.util.function.SingletonSupplier;
import org.springframework.web.context.request.NativeWebRequest;
import org.springframework.web.context.request.async.CallableProcessingInterceptor;
import org.springframework.web.context.request.async.WebAsyncUtils;
import org.springframework.web.method.HandlerMethod;
import org.springframework.web.servlet.HandlerAdapter;
import org.springframework.web.servlet.HandlerExceptionResolver;
import org.springframework.web.servlet.ModelAndView;

/**
 * Claims a request's key after all filters and interceptors, and after method security if the controller has it.
 * So a replay is authorized like a first request, and a denied request leaves no record.
 */
final class ClaimingHandlerAdapter implements HandlerAdapter, HandlerExceptionResolver, PriorityOrdered {
    /** Advice with a lower order, which includes method security, runs before the claim. */
    private static final int ADVICE_ORDER = Ordered.LOWEST_PRECEDENCE - 100;
    private static final ThreadLocal<Call> PENDING = new ThreadLocal<>();
    private static final Advisor ADVISOR = new DefaultPointcutAdvisor((MethodInterceptor) Call::intercept);

    private final Supplier<List<HandlerAdapter>> adapters;
    private final Supplier<JdbcReceipts> receipts;

    ClaimingHandlerAdapter(Supplier<List<HandlerAdapter>> adapters, Supplier<JdbcReceipts> receipts) {
        this.adapters = SingletonSupplier.of(adapters);
        this.receipts = SingletonSupplier.of(receipts);
    }

    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public boolean supports(Object handler) {
        return HandlerFilter.annotation(handler) != null;
    }

    @Override
    public ModelAndView handle(HttpServletRequest request, HttpServletResponse response, Object handler)
            throws Exception {
        HandlerAdapter usual = adapters.get().stream()
                .filter(adapter -> adapter != this && adapter.supports(handler)).findFirst().orElseThrow();
        if (!(request.getAttribute(ClaimGate.ATTRIBUTE) instanceof ClaimGate gate)) {
            return usual.handle(request, response, handler);
        }
        boolean hasReceipt = RecoveryAttributes.hasReceipt(HandlerFilter.annotation(handler));
        Call call = new Call(gate, request, (HandlerMethod) handler, hasReceipt ? receipts.get() : null);
        Exception failure = null;
        try {
            if (claimsInAdvice(call.handler)) {
                PENDING.set(call);
            } else {
                call.enter();
            }
            HttpServletResponse target = hasReceipt ? gate.holdBack(response) : response;
            ModelAndView view = usual.handle(request, target, handler);
            if (hasReceipt) {
                Assert.state(!request.isAsyncStarted(), HandlerAttributes.RECEIPT_RULE);
                if (view != null) {
                    Views.render(view, request, target);
                    view = null;
                }
                gate.commitReceipt();
            }
            if (view == null && !request.isAsyncStarted()) {
                gate.responded(response);
            }
            return view;
        } catch (Answered e) {
            return null;
        } catch (Exception e) {
            failure = e;
            if (call.hasReturned) {
                gate.failedAfterHandler();
            }
            throw e;
        } finally {
            PENDING.remove();
            gate.closeReceipt(failure);
        }
    }

    /** Keeps error handlers from replacing a response that would have been sent by now, were it not held back. */
    @Override
    public ModelAndView resolveException(
            HttpServletRequest request, HttpServletResponse response, Object handler, Exception error) {
        return request.getAttribute(ClaimGate.ATTRIBUTE) instanceof ClaimGate gate && gate.keepsResponse(error)
                ? new ModelAndView() : null;
    }

    /** Adds to a controller's proxy but never creates one, which would break private and final handlers. */
    private static boolean claimsInAdvice(HandlerMethod handler) {
        int modifiers = handler.getMethod().getModifiers();
        if (!(handler.getBean() instanceof Advised proxy) || proxy.isFrozen()
                || (modifiers & (Modifier.PRIVATE | Modifier.FINAL | Modifier.STATIC)) != 0) {
            return false;
        }
        Class<?> owner = handler.getMethod().getDeclaringClass();
        if (!Modifier.isPublic(modifiers) && owner.getPackage() != proxy.getClass().getPackage()) {
            return false;
        }
        synchronized (ADVISOR) {
            List<Advisor> all = List.of(proxy.getAdvisors());
            // Spring's @Retryable and @ConcurrencyLimit put their advisors in front of all others.
            List<Advisor> prepended = all.stream().takeWhile(advisor -> !isEarlier(advisor)).toList();
            List<Advisor> earlier =
                    all.stream().skip(prepended.size()).takeWhile(ClaimingHandlerAdapter::isEarlier).toList();
            if (earlier.stream().allMatch(ExposeInvocationInterceptor.ADVISOR::equals)) {
                return false;
            }
            if (proxy.indexOf(ADVISOR) < 0) {
                int position = prepended.size() + earlier.size();
                proxy.addAdvisor(position, ADVISOR);
                for (Advisor advisor : prepended) {
                    proxy.addAdvisor(position + 1, advisor);
                    proxy.removeAdvisor(0);
                }
            }
            return true;
        }
    }

    private static boolean isEarlier(Advisor advisor) {
        return advisor instanceof Ordered ordered && ordered.getOrder() < ADVICE_ORDER
                || advisor == ExposeInvocationInterceptor.ADVISOR
                || advisor.getClass().getName().startsWith("org.springframework.security.");
    }

    private static final class Call {
        private final ClaimGate gate;
        private final HttpServletRequest request;
        private final HandlerMethod handler;
        private final JdbcReceipts receipts;
        private boolean hasEntered;
        private boolean hasReturned;

        Call(ClaimGate gate, HttpServletRequest request, HandlerMethod handler, JdbcReceipts receipts) {
            this.gate = gate;
            this.request = request;
            this.handler = handler;
            this.receipts = receipts == null ? null
                    : DeclaredIsolation.applyTo(receipts, handler.getMethod(), handler.getBeanType());
        }

        static Object intercept(MethodInvocation invocation) throws Throwable {
            Call call = PENDING.get();
            if (call == null || call.hasEntered
                    || !invocation.getMethod().getName().equals(call.handler.getMethod().getName())) {
                return invocation.proceed();
            }
            call.enter();
            Object value = invocation.proceed();
            call.hasReturned = true;
            return value;
        }

        void enter() throws IOException, ServletException, SQLException {
            if (!gate.enter(request) || receipts != null && !gate.openReceipt(receipts)) {
                throw new Answered();
            }
            hasEntered = true;
            Claim claim = (Claim) request.getAttribute(IdempotencyFilter.CLAIM_ATTRIBUTE);
            // HandlerFilter restores the previous one.
            CurrentClaim.swap(claim);
            WebAsyncUtils.getAsyncManager(request).registerCallableInterceptor(InCallable.class, new InCallable(claim));
        }
    }

    /** Sets the current claim on the thread on which Spring MVC runs a handler's Callable. */
    private record InCallable(Claim claim) implements CallableProcessingInterceptor {
        @Override
        public <T> void preProcess(NativeWebRequest request, Callable<T> task) {
            CurrentClaim.swap(claim);
        }

        @Override
        public <T> void postProcess(NativeWebRequest request, Callable<T> task, Object result) {
            CurrentClaim.swap(null);
        }
    }

    /** Skips the handler of a request that the filter answers. */
    private static final class Answered extends RuntimeException {
        private static final long serialVersionUID = 1L;

        Answered() {
            super("Semel answers this request", null, false, false);
        }
    }
}

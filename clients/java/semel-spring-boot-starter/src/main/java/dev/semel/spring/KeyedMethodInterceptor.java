package dev.semel.spring;

import dev.semel.Claim;
import dev.semel.Handler;
import dev.semel.JdbcReceipts;
import dev.semel.MessageConsumer;
import dev.semel.MiddlewareSupport;
import dev.semel.RunRequest;
import dev.semel.RunResult;
import dev.semel.SemelClient;
import dev.semel.exception.ExpiredException;
import dev.semel.exception.SemelException;
import java.lang.reflect.Method;
import java.lang.reflect.UndeclaredThrowableException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.StaticMethodMatcherPointcut;
import org.springframework.core.MethodClassKey;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.function.SingletonSupplier;

/** Runs the methods that have {@code @Idempotent(key = ...)} through the client. */
final class KeyedMethodInterceptor extends StaticMethodMatcherPointcut implements MethodInterceptor {
    private final Supplier<SemelClient> client;
    private final Supplier<JdbcReceipts> receipts;
    private final Map<MethodClassKey, KeyedMethod> methods = new ConcurrentHashMap<>();
    private volatile boolean isClosing;

    KeyedMethodInterceptor(Supplier<SemelClient> client, Supplier<JdbcReceipts> receipts) {
        this.receipts = SingletonSupplier.of(receipts);
        this.client = SingletonSupplier.of(client);
    }

    @Override
    public boolean matches(Method method, Class<?> target) {
        return find(method, target) != null;
    }

    @Override
    public Object invoke(MethodInvocation invocation) throws Throwable {
        KeyedMethod method = find(invocation.getMethod(), AopUtils.getTargetClass(invocation.getThis()));
        boolean mayAcknowledge = Libraries.KAFKA && method.isListener();
        Consumer<Boolean> acknowledge = mayAcknowledge ? HeldAcknowledgment.in(invocation.getArguments()) : all -> { };
        AtomicBoolean inMethod = new AtomicBoolean();
        RunResult<Object> result;
        try {
            result = runOrWait(method, method.request(invocation.getArguments()), inMethod, claim -> {
                Claim outer = CurrentClaim.swap(claim);
                try {
                    inMethod.set(true);
                    // A method that this one calls could wait for this very key.
                    Object value = Delivery.NO_WAITING.during(invocation);
                    inMethod.set(false);
                    return value;
                } finally {
                    CurrentClaim.swap(outer);
                }
            });
        } catch (Exception e) {
            if (inMethod.get() || MiddlewareSupport.actionFor(e) != MessageConsumer.Action.ACK) {
                Redelivery.markUnfinished(e);
                throw e;
            }
            // Either the effect has happened and only its result is missing, or there is nothing to reply.
            boolean hasNoReply = method.returnType() == void.class
                    || e instanceof ExpiredException expired && expired.reason().equals("cancelled")
                    && !invocation.getMethod().getReturnType().isPrimitive();
            if (!method.isListener() || !hasNoReply) {
                throw e;
            }
            result = new RunResult<>(null, true);
        }
        acknowledge.accept(result.replayed());
        return result.value();
    }

    /** Ends the waiting of messages, so that their containers can stop. */
    void onShutdown() {
        isClosing = true;
    }

    private RunResult<Object> runOrWait(KeyedMethod method, RunRequest request, AtomicBoolean inMethod,
            Handler<Object, Throwable> body) throws Throwable {
        AtomicBoolean started = new AtomicBoolean();
        for (int tries = 0; ; tries++) {
            inMethod.set(false);
            try {
                return run(method, request, claim -> {
                    started.set(true);
                    return body.handle(claim);
                });
            } catch (SemelException e) {
                boolean needsRollback = started.get() && Libraries.TRANSACTIONS
                        && TransactionSynchronizationManager.isActualTransactionActive();
                if (needsRollback || !Delivery.current().waitOut(e, tries, () -> isClosing)) {
                    throw e;
                }
            }
        }
    }

    private RunResult<Object> run(KeyedMethod method, RunRequest request, Handler<Object, Throwable> body)
            throws Throwable {
        if (!method.hasReceipt()) {
            return MiddlewareSupport.run(client.get(), request, method.returnType(), method.joinsTransaction(), body);
        }
        try {
            JdbcReceipts configured = method.configure(receipts.get());
            return MiddlewareSupport.runWithReceipt(configured, request, method.returnType(), claim -> {
                try {
                    return body.handle(claim);
                } catch (RuntimeException | Error e) {
                    throw e;
                } catch (Throwable checked) {
                    throw new UndeclaredThrowableException(checked);
                }
            });
        } catch (UndeclaredThrowableException e) {
            throw e.getCause();
        }
    }

    private KeyedMethod find(Method invoked, Class<?> target) {
        return methods.computeIfAbsent(new MethodClassKey(invoked, target), unused -> {
            Method method = AopUtils.getMostSpecificMethod(invoked, target);
            Idempotent found = AnnotatedElementUtils.findMergedAnnotation(method, Idempotent.class);
            return found == null || found.key().isEmpty() ? null : new KeyedMethod(method, target, found);
        });
    }
}

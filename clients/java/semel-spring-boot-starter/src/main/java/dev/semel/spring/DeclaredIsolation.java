package dev.semel.spring;

import dev.semel.JdbcReceipts;
import dev.semel.MiddlewareSupport;
import dev.semel.internal.jdbc.ReceiptScope;
import java.lang.reflect.AnnotatedElement;
import java.lang.reflect.Method;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.StaticMethodMatcherPointcut;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

/** Passes {@link Transactional}'s isolation level to a receipt's transaction, which Spring would join at any level. */
final class DeclaredIsolation extends StaticMethodMatcherPointcut implements MethodInterceptor {
    /** The receipts for a method whose transaction Semel starts in Spring's place. */
    static JdbcReceipts applyTo(JdbcReceipts receipts, Method method, Class<?> target) {
        return find(method, target)
                .map(one -> MiddlewareSupport.withTransaction(receipts, one.isolation().value(), one.timeout()))
                .orElse(receipts);
    }

    @Override
    public boolean matches(Method method, Class<?> target) {
        return find(method, target).filter(declared -> declared.isolation() != Isolation.DEFAULT).isPresent();
    }

    @Override
    public Object invoke(MethodInvocation call) throws Throwable {
        Optional<Transactional> declared = find(call.getMethod(), call.getThis().getClass());
        ReceiptScope.requireIsolation(declared.map(Transactional::isolation).orElse(Isolation.DEFAULT).value());
        return call.proceed();
    }

    /** Empty unless the method joins a transaction, and would start one without Semel. */
    private static Optional<Transactional> find(Method invoked, Class<?> target) {
        Method method = AopUtils.getMostSpecificMethod(invoked, target);
        return Stream.<AnnotatedElement>of(method, method.getDeclaringClass())
                .map(element -> AnnotatedElementUtils.findMergedAnnotation(element, Transactional.class))
                .filter(Objects::nonNull).findFirst()
                .filter(one -> one.propagation() == Propagation.REQUIRED || one.propagation() == Propagation.NESTED);
    }
}

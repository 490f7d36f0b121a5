package dev.semel.spring;

import dev.semel.MiddlewareSupport;
import java.lang.reflect.Modifier;
import java.sql.Connection;
import java.util.Optional;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;

/**
 * Proxies the data source beans, so that a strict receipt's handler gets the receipt's connection from them.
 * A proxy changes a bean's class, so only an application with strict receipts may have this post-processor.
 */
final class JoiningDataSources implements BeanPostProcessor {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        // Spring's own proxy joins already, and transaction managers look behind it.
        if (!(bean instanceof DataSource) || bean instanceof TransactionAwareDataSourceProxy) {
            return bean;
        }
        ProxyFactory proxy = new ProxyFactory(bean);
        proxy.setProxyTargetClass(canSubclass(bean.getClass()));
        proxy.addAdvice((MethodInterceptor) JoiningDataSources::join);
        return proxy.getProxy(bean.getClass().getClassLoader());
    }

    /** A final method would run on the proxy, whose fields are not set. */
    private static boolean canSubclass(Class<?> type) {
        return Modifier.isPublic(type.getModifiers()) && !Modifier.isFinal(type.getModifiers())
                && Stream.of(type.getMethods()).filter(method -> method.getDeclaringClass() != Object.class)
                        .noneMatch(method -> Modifier.isFinal(method.getModifiers()));
    }

    private static Object join(MethodInvocation call) throws Throwable {
        Optional<Connection> joined = call.getMethod().getName().equals("getConnection")
                ? MiddlewareSupport.strictConnection((DataSource) ((ProxyMethodInvocation) call).getProxy())
                : Optional.empty();
        return joined.isPresent() ? joined.get() : call.proceed();
    }
}

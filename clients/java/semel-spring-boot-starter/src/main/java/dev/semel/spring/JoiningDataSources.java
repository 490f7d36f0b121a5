package dev.semel.spring;

import dev.semel.MiddlewareSupport;
import dev.semel.Steps;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.sql.Connection;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.BeansException;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.util.ReflectionUtils;

/**
 * Proxies the data source beans, so that a transaction step gets its own connection from them.
 * A proxy changes a bean's class, so only an application with steps has this post-processor.
 */
final class JoiningDataSources implements BeanPostProcessor {
    /** Registers it if a bean has a method with {@code steps = true} or with a {@link Steps} parameter. */
    static void registerIfNeeded(ConfigurableListableBeanFactory beans) {
        if (Stream.of(beans.getBeanDefinitionNames()).anyMatch(name -> usesSteps(beans, name))) {
            beans.registerSingleton("semelJoiningDataSources", new JoiningDataSources());
        }
    }

    private static boolean usesSteps(BeanFactory beans, String name) {
        try {
            Class<?> type = beans.getType(name, false);
            return type != null && !type.getName().startsWith("org.springframework.")
                    && Stream.of(ReflectionUtils.getAllDeclaredMethods(type)).anyMatch(JoiningDataSources::usesSteps);
        } catch (BeansException | IllegalStateException | LinkageError e) {
            // A bean that is never created may refer to missing classes.
            return false;
        }
    }

    private static boolean usesSteps(Method method) {
        Idempotent found = AnnotatedElementUtils.findMergedAnnotation(method, Idempotent.class);
        return found != null && found.steps() || List.of(method.getParameterTypes()).contains(Steps.class);
    }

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

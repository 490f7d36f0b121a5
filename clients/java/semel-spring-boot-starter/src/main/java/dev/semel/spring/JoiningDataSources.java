package dev.semel.spring;

import dev.semel.DurableFunction;
import dev.semel.DurableFunctions;
import dev.semel.internal.jdbc.ReceiptScope;
import dev.semel.Steps;
import java.lang.reflect.Executable;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.sql.Connection;
import java.util.Optional;
import java.util.Set;
import java.util.regex.Pattern;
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
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Proxies the data source beans, so that a transaction step gets its own connection from them, and gives the
 * transaction managers their {@link TemplateIsolation}.
 * A proxy changes a bean's class, so only an application with steps has this post-processor.
 */
final class JoiningDataSources implements BeanPostProcessor {
    static final String NAME = "semelJoiningDataSources";
    private static final Set<Class<?>> STEP_TYPES = Set.of(Steps.class, DurableFunctions.class, DurableFunction.class);
    /** Skipping Spring's own beans shortens start-up. */
    private static final Pattern SPRING = Pattern.compile("org[.]springframework[.](boot|context|security|web)[.]");

    /** Registers it if a bean has a parameter or field of a step type. */
    static void registerIfNeeded(ConfigurableListableBeanFactory beans) {
        if (Stream.of(beans.getBeanDefinitionNames()).anyMatch(name -> usesSteps(beans, name))) {
            beans.registerSingleton(NAME, new JoiningDataSources());
        }
    }

    private static boolean usesSteps(BeanFactory beans, String name) {
        try {
            Class<?> type = beans.getType(name, false);
            if (type == null || STEP_TYPES.contains(type) || SPRING.matcher(type.getName()).lookingAt()) {
                return false;
            }
            Class<?> own = ClassUtils.getUserClass(type);
            return Stream.of(own.getDeclaredFields()).map(Field::getType).anyMatch(STEP_TYPES::contains)
                    || Stream.of(ReflectionUtils.getAllDeclaredMethods(own), own.getDeclaredConstructors())
                            .<Executable>flatMap(Stream::of).map(Executable::getParameterTypes).flatMap(Stream::of)
                            .anyMatch(STEP_TYPES::contains);
        } catch (BeansException | IllegalStateException | LinkageError e) {
            // A bean that is never created may refer to missing classes.
            return false;
        }
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof PlatformTransactionManager manager) {
            return TemplateIsolation.applyTo(manager);
        }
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
                ? ReceiptScope.connectionFor((DataSource) ((ProxyMethodInvocation) call).getProxy())
                : Optional.empty();
        return joined.isPresent() ? joined.get() : call.proceed();
    }
}

package dev.semel.spring;

import dev.semel.internal.introspection.SpringInternals;
import dev.semel.internal.jdbc.ReceiptScope;
import java.lang.reflect.Method;
import java.util.Objects;
import java.util.Set;
import org.apache.commons.logging.LogFactory;
import org.springframework.cglib.proxy.Callback;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.cglib.proxy.MethodProxy;
import org.springframework.cglib.proxy.NoOp;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.util.ReflectionUtils;

/**
 * Passes the isolation level of a programmatic transaction to the receipt's transaction that it joins.
 *
 * <p>Spring shows a joining definition only to a subclass of its manager. {@code getTransaction} is final, and an
 * interface proxy would change the bean's type, so the bean becomes a subclass with a copy of all its fields.
 * Start-up stops if the protected hook is missing.
 */
final class TemplateIsolation implements MethodInterceptor {
    /** Their fields hold only settings, so a copy works beside the original. */
    private static final Set<String> MANAGERS = Set.of("org.springframework.orm.jpa.JpaTransactionManager",
            "org.springframework.jdbc.support.JdbcTransactionManager",
            "org.springframework.jdbc.datasource.DataSourceTransactionManager");

    static Object applyTo(PlatformTransactionManager manager) {
        Class<?> type = manager.getClass();
        if (!MANAGERS.contains(type.getName())) {
            LogFactory.getLog(TemplateIsolation.class).warn("In a transaction step, " + type.getName()
                    + " ignores a TransactionTemplate's isolation level. Declare the level in @Transactional.");
            return manager;
        }
        Method hook = Objects.requireNonNull(ReflectionUtils.findMethod(
                type, "prepareSynchronization", DefaultTransactionStatus.class, TransactionDefinition.class),
                "Semel cannot see isolation levels in this version of Spring. Upgrade Semel.");
        Enhancer subclass = new Enhancer();
        subclass.setSuperclass(type);
        subclass.setCallbacks(new Callback[] {NoOp.INSTANCE, new TemplateIsolation()});
        subclass.setCallbackFilter(method -> method.equals(hook) ? 1 : 0);
        Object copy = subclass.create();
        SpringInternals.copyFields(manager, copy);
        return copy;
    }

    @Override
    public Object intercept(Object manager, Method hook, Object[] arguments, MethodProxy original) throws Throwable {
        TransactionDefinition definition = (TransactionDefinition) arguments[1];
        if (!((DefaultTransactionStatus) arguments[0]).isNewTransaction()
                && definition.getPropagationBehavior() == TransactionDefinition.PROPAGATION_REQUIRED
                && definition.getIsolationLevel() != TransactionDefinition.ISOLATION_DEFAULT) {
            ReceiptScope.requireIsolation(definition.getIsolationLevel());
        }
        return original.invokeSuper(manager, arguments);
    }
}

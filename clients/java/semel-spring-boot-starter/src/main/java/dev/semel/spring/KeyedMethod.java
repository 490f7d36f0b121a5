package dev.semel.spring;

import dev.semel.JdbcReceipts;
import dev.semel.RunRequest;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Parameter;
import java.lang.reflect.Type;
import java.time.Duration;
import java.time.Instant;
import java.util.Date;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.springframework.beans.BeanUtils;
import org.springframework.context.expression.MethodBasedEvaluationContext;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.ParameterNameDiscoverer;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.expression.EvaluationContext;
import org.springframework.expression.Expression;
import org.springframework.expression.ExpressionParser;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** A method with {@code @Idempotent(key = ...)}, checked and with its expressions parsed. */
final class KeyedMethod {
    private static final ExpressionParser PARSER = new SpelExpressionParser();
    private static final ParameterNameDiscoverer NAMES = new DefaultParameterNameDiscoverer();
    private static final List<String> HANDLER_ATTRIBUTES = List.of("keepHeaders", "keepAnonymous", "keyFrom",
            "duplicateWindow", "preset", "subscriberHeaders", "fingerprint", "fingerprintHeaders", "releaseOn",
            "recordStatuses", "inFlightStatuses", "recordHeaders", "defaultWait");

    private final Method method;
    private final String transactionName;
    private final Idempotent annotation;
    private final Expression key;
    private final Expression payload;
    private final Expression principal;
    private final Expression createdAt;
    private final boolean isHandler;
    private final boolean isListener;
    private final boolean isCallersKey;
    private final boolean joinsTransaction;
    private final Duration maxWait;
    private final Type returnType;
    private final RecoveryAttributes recovery;

    KeyedMethod(Method method, Class<?> target, Idempotent annotation) {
        Assert.hasText(annotation.operation(), "set operation too, so that renaming the method cannot reset its keys");
        Assert.isTrue((method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL)) == 0,
                "a private, static or final method cannot be intercepted");
        Class<?> returned = method.getReturnType();
        Assert.isTrue(Stream.of(Future.class, CompletionStage.class).noneMatch(type -> type.isAssignableFrom(returned))
                && ReactiveAdapterRegistry.getSharedInstance().getAdapter(returned) == null,
                "the method must finish its work before it returns; return a value, not a future or publisher");
        for (String name : HANDLER_ATTRIBUTES) {
            Object unset = AnnotationUtils.getDefaultValue(annotation, name);
            Assert.isTrue(Objects.deepEquals(AnnotationUtils.getValue(annotation, name), unset),
                    name + " applies only to handlers without key");
        }
        this.method = method;
        this.transactionName = ClassUtils.getQualifiedMethodName(method, target);
        this.annotation = annotation;
        this.key = parse(annotation.key());
        this.payload = parse(annotation.payload());
        this.principal = parse(annotation.principal());
        this.createdAt = parse(annotation.createdAt());
        this.isHandler = Libraries.isHandler(method);
        this.isListener = Messages.isListener(method);
        this.isCallersKey = isHandler && IntStream.range(0, method.getParameterCount()).anyMatch(this::isKeyHeader);
        this.joinsTransaction = !Libraries.TRANSACTIONS || joinsTransaction(method, target);
        Assert.isTrue(joinsTransaction || !hasReceipt(),
                "RECEIPT joins or starts a transaction itself; remove REQUIRES_NEW or NOT_SUPPORTED");
        this.maxWait = Durations.parse("maxWait", annotation.maxWait()).orElse(Duration.ZERO);
        this.returnType = GenericTypeResolver.resolveType(method.getGenericReturnType(), target);
        this.recovery = new RecoveryAttributes(annotation);
        // Rejects a wrong value now rather than on the first call.
        newRequest();
    }

    private static boolean joinsTransaction(Method method, Class<?> target) {
        TransactionAttribute declared =
                new AnnotationTransactionAttributeSource(false).getTransactionAttribute(method, target);
        return declared == null || declared.getPropagationBehavior() != TransactionDefinition.PROPAGATION_REQUIRES_NEW
                && declared.getPropagationBehavior() != TransactionDefinition.PROPAGATION_NOT_SUPPORTED;
    }

    /** Whether this parameter is a request header, and the key's expression uses it. */
    private boolean isKeyHeader(int index) {
        Parameter parameter = method.getParameters()[index];
        String variable = "#(" + Pattern.quote(parameter.getName()) + "|[ap]" + index + ")\\b";
        return Libraries.isAnnotated(parameter, "org.springframework.web.bind.annotation.RequestHeader")
                && Pattern.compile(variable).matcher(annotation.key()).find();
    }

    /** Whether the method writes in the open transaction. That is its own if transaction advice is ordered first. */
    boolean joinsTransaction() {
        return joinsTransaction
                || transactionName.equals(TransactionSynchronizationManager.getCurrentTransactionName());
    }

    JdbcReceipts configure(JdbcReceipts receipts) {
        return DeclaredIsolation.applyTo(receipts, method, null);
    }

    boolean hasReceipt() {
        return RecoveryAttributes.hasReceipt(annotation);
    }

    boolean isListener() {
        return isListener;
    }

    private RunRequest.Builder newRequest() {
        RunRequest.Builder request = recovery.newRequest();
        Durations.parse("lease", annotation.lease()).ifPresent(request::lease);
        Durations.parse("replayWindow", annotation.replayWindow()).ifPresent(request::replayWindow);
        Durations.parse("evidenceWindow", annotation.evidenceWindow()).ifPresent(request::evidenceWindow);
        return request.formerly(annotation.formerly()).reserveFormer(annotation.reserveFormer());
    }

    RunRequest request(Object[] arguments) {
        EvaluationContext context = new MethodBasedEvaluationContext(null, method, arguments, NAMES) {
            // SpEL reads an unknown variable as null, which would give every call the same key or payload.
            @Override
            public Object lookupVariable(String name) {
                Object value = super.lookupVariable(name);
                Assert.isTrue(value != null, () -> "#" + name + " is null or is not a parameter of " + method
                        + ". Check the name, and compile with -parameters.");
                return value;
            }
        };
        Object id = key.getValue(context);
        if (!(id instanceof byte[] || isListener && (id instanceof Number || id instanceof Boolean))) {
            id = text(key, context);
        }
        Object content = payload == null ? Messages.payload(arguments) : Messages.content(payload.getValue(context));
        RunRequest.Builder request = newRequest()
                .operation(annotation.operation())
                .messageId(id)
                .principal(principal == null ? null : text(principal, context))
                .payload(content, annotation.ignore())
                .createdAt(createdAt == null ? null : instant(createdAt.getValue(context)))
                .maxWait(maxWait);
        if (Libraries.SERVLET && principal == null && !annotation.shared()) {
            Callers.isolate(request, id.toString(), isHandler, isCallersKey);
        }
        return request.build();
    }

    Type returnType() {
        return returnType;
    }

    private static Instant instant(Object time) {
        if (time instanceof Long millis) {
            return Instant.ofEpochMilli(millis);
        }
        if (time instanceof Date date) {
            return date.toInstant();
        }
        Assert.isTrue(time == null || time instanceof Instant, "createdAt must give an Instant, a Date or a long");
        return (Instant) time;
    }

    /** Only simple values count: an arbitrary toString may differ between retries. */
    private static String text(Expression expression, EvaluationContext context) {
        Object value = expression.getValue(context);
        Assert.isTrue(value != null && BeanUtils.isSimpleValueType(value.getClass()) && !value.toString().isEmpty(),
                () -> expression.getExpressionString() + " must give a non-empty string, a number or a UUID");
        return value.toString();
    }

    private static Expression parse(String text) {
        return text.isEmpty() ? null : PARSER.parseExpression(text);
    }
}

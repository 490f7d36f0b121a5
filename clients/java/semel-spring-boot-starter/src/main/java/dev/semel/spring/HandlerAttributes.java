package dev.semel.spring;

import dev.semel.servlet.FingerprintMode;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.servlet.KeySource;
import java.lang.reflect.Method;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.http.HttpEntity;
import org.springframework.util.Assert;
import org.springframework.util.ObjectUtils;
import org.springframework.web.context.request.async.DeferredResult;
import org.springframework.web.context.request.async.WebAsyncTask;
import org.springframework.web.servlet.mvc.method.annotation.ResponseBodyEmitter;
import org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody;

/** Applies a handler's {@link Idempotent} annotation to its filter, over the properties and customizers. */
final class HandlerAttributes {
    static final String RECEIPT_RULE =
            "with RECEIPT, return a response body, a redirect or a template, and no forward, JSP, future or stream";
    private static final List<Class<?>> UNFINISHED = List.of(Callable.class, CompletionStage.class, Future.class,
            DeferredResult.class, WebAsyncTask.class, ResponseBodyEmitter.class, StreamingResponseBody.class);

    private HandlerAttributes() {
    }

    static void check(Idempotent annotation, Method method, Class<?> bean) {
        if (RecoveryAttributes.hasReceipt(annotation)) {
            Assert.isTrue(!HandlerRetries.isRetried(method, bean),
                    "@Retryable would repeat writes in the receipt's transaction; remove it, and let callers retry");
            ResolvableType returned = ResolvableType.forMethodReturnType(method, bean);
            Class<?> body = returned.as(HttpEntity.class).getGeneric().resolve(returned.toClass());
            Assert.isTrue(UNFINISHED.stream().noneMatch(type -> type.isAssignableFrom(body))
                    && ReactiveAdapterRegistry.getSharedInstance().getAdapter(body) == null, RECEIPT_RULE);
        }
    }

    static void apply(Idempotent annotation, IdempotencyFilter.Builder filter) {
        // A preset knows whether its sender always has a key, and a duplicate window protects requests without one.
        if (!annotation.required() || (annotation.preset() + annotation.duplicateWindow()).isBlank()) {
            filter.keyRequired(annotation.required());
        }
        if (annotation.operation().matches("[ -~]{1,128}")) {
            filter.operation(annotation.operation());
        } else {
            // A function may return a name of any length.
            set(annotation.operation(), name -> filter.operation(request -> name));
        }
        if (annotation.shared()) {
            // The headers that were named for all handlers would contradict this one's choice.
            filter.shared(true).credentialHeaders();
        }
        set(annotation.formerly(), filter::formerly);
        set(annotation.preset(), filter::preset);
        set(annotation.subscriberHeaders(), filter::subscriberHeaders);
        set(Stream.of(annotation.keyFrom()).map(KeySource::parse).toArray(KeySource[]::new), filter::keyFrom);
        Assert.isTrue(annotation.fingerprint().length <= 1, "fingerprint takes one value");
        set(annotation.fingerprint(), modes -> filter.fingerprint(modes[0]));
        if (List.of(annotation.fingerprint()).contains(FingerprintMode.NONE)
                || annotation.fingerprint().length == 0 && !annotation.preset().isEmpty()) {
            // What was set for all handlers would contradict this one's choice.
            filter.fingerprintHeaders().ignore();
        }
        set(annotation.fingerprintHeaders(), filter::fingerprintHeaders);
        set(annotation.ignore(), filter::ignore);
        set(annotation.recordHeaders(), filter::recordHeaders);
        filter.releaseOn(annotation.releaseOn())
                .recordStatuses(annotation.recordStatuses())
                .inFlightStatuses(annotation.inFlightStatuses());
        Durations.parse("duplicateWindow", annotation.duplicateWindow()).ifPresent(filter::duplicateWindow);
        Durations.parse("defaultWait", annotation.defaultWait()).ifPresent(filter::defaultWait);
        Durations.parse("lease", annotation.lease()).ifPresent(filter::lease);
        Durations.parse("replayWindow", annotation.replayWindow()).ifPresent(filter::replayWindow);
        Durations.parse("evidenceWindow", annotation.evidenceWindow()).ifPresent(filter::evidenceWindow);
        new RecoveryAttributes(annotation).applyTo(filter);
    }

    private static <T> void set(T value, Consumer<T> option) {
        if (!ObjectUtils.isEmpty(value)) {
            option.accept(value);
        }
    }
}

package dev.semel.spring;

import dev.semel.OnFailure;
import dev.semel.RunRequest;
import dev.semel.servlet.IdempotencyFilter;
import java.time.Duration;
import java.util.List;
import org.springframework.util.Assert;

/** The recovery attributes of an {@link Idempotent} annotation, parsed and checked. */
final class RecoveryAttributes {
    private final Idempotent annotation;
    private final OnFailure onFailure;
    private final Duration resendFor;
    private final String service;

    RecoveryAttributes(Idempotent annotation) {
        Assert.isTrue(annotation.onFailure().length <= 1, "onFailure takes one value");
        this.annotation = annotation;
        this.onFailure = annotation.onFailure().length == 0 ? null : annotation.onFailure()[0];
        this.resendFor = Durations.parse("resendFor", annotation.resendFor()).orElse(null);
        this.service = annotation.service().isEmpty() ? null : annotation.service();
        // Rejects a wrong combination now rather than on the first call.
        newRequest().operation("check").key("check").payload(null).build();
    }

    static boolean hasReceipt(Idempotent annotation) {
        return List.of(annotation.onFailure()).contains(OnFailure.RECEIPT);
    }

    RunRequest.Builder newRequest() {
        return RunRequest.builder()
                .onFailure(onFailure)
                .resendFor(resendFor)
                .service(service)
                .keepRequest(annotation.keepRequest());
    }

    /** Overrides what the customizers have set, where the annotation sets something. */
    void applyTo(IdempotencyFilter.Builder filter) {
        if (onFailure != null) {
            filter.onFailure(onFailure);
        }
        if (onFailure != null || resendFor != null) {
            filter.resendFor(resendFor);
        }
        if (service != null) {
            filter.service(service);
        }
        if (annotation.keepRequest()) {
            filter.keepRequest(true);
        }
        if (annotation.keepAnonymous()) {
            filter.keepAnonymous(true);
        }
        if (annotation.keepHeaders().length > 0) {
            filter.keepHeaders(annotation.keepHeaders());
        }
    }
}

package dev.semel;

import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.semel.exception.ConfigurationException;
import java.time.Duration;
import java.util.Locale;
import java.util.regex.Pattern;

/** A claim's recovery settings, each null if unset. The client checks their form; the store applies them. */
record RecoveryOptions(OnFailure onFailure, Duration resendFor, String service) {
    private static final long MAX_RESEND_SECONDS = 0xFFFF_FFFFL;
    private static final Pattern SERVICE = Pattern.compile("[!-~&&[^*]]{1,128}");
    private static final String RESEND_FORM = " For a provider that remembers keys for a day, set "
            + "onFailure(OnFailure.RESEND).resendFor(Duration.ofHours(23)), or resendFor = \"23h\" in an annotation.";

    RecoveryOptions {
        if (onFailure == OnFailure.RESEND && resendFor == null) {
            throw new ConfigurationException("RESEND needs resendFor." + RESEND_FORM);
        }
        if (resendFor != null && onFailure != null && onFailure != OnFailure.RESEND) {
            throw new ConfigurationException("resendFor does not apply to " + onFailure + "." + RESEND_FORM);
        }
        if (resendFor != null && (resendFor.toSeconds() < 1 || resendFor.toSeconds() > MAX_RESEND_SECONDS)) {
            throw new ConfigurationException("resendFor must be 1 to " + MAX_RESEND_SECONDS + " s." + RESEND_FORM);
        }
        checkService(service);
    }

    static void checkService(String service) {
        if (service != null && !SERVICE.matcher(service).matches()) {
            throw new ConfigurationException(
                    "service (SEMEL_SERVICE) must be 1 to 128 printable ASCII characters without spaces or *");
        }
    }

    void addTo(ObjectNode claim, String defaultService) {
        if (onFailure != null) {
            claim.put("on_failure", onFailure.name().toLowerCase(Locale.ROOT));
        }
        if (resendFor != null) {
            // Rounds down: a window that is too long is unsafe.
            claim.put("resend_for_s", resendFor.toSeconds());
        }
        if (service != null || defaultService != null) {
            claim.put("service", service == null ? defaultService : service);
        }
    }
}

package org.springframework.samples;

import dev.semel.DurableFunctions;

/** An application's bean in a package that looks like Spring's own, as in Spring's sample applications. */
public record Clinic(DurableFunctions functions) {
}

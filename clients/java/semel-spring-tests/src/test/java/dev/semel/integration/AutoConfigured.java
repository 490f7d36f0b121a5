package dev.semel.integration;

import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.util.List;
import org.springframework.boot.autoconfigure.AutoConfigurationImportSelector;
import org.springframework.context.annotation.Import;
import org.springframework.core.annotation.AnnotationAttributes;
import org.springframework.core.type.AnnotationMetadata;

/** Imports the starter and only the auto-configurations that a test needs. */
@Retention(RetentionPolicy.RUNTIME)
@Import(AutoConfigured.Selector.class)
public @interface AutoConfigured {
    /** A regular expression for their names, without {@code AutoConfiguration}. */
    String value();

    /** Keeps Spring Boot's order and conditions. */
    class Selector extends AutoConfigurationImportSelector {
        @Override
        protected AnnotationAttributes getAttributes(AnnotationMetadata metadata) {
            var attributes = new AnnotationAttributes(metadata.getAnnotationAttributes(AutoConfigured.class.getName()));
            List.of("exclude", "excludeName").forEach(name -> attributes.put(name, new String[0]));
            return attributes;
        }

        @Override
        protected List<String> getCandidateConfigurations(AnnotationMetadata metadata, AnnotationAttributes own) {
            String wanted = ".*[.](Semel|Aop|" + own.getString("value") + ")AutoConfiguration";
            return super.getCandidateConfigurations(metadata, own).stream().filter(one -> one.matches(wanted)).toList();
        }
    }
}

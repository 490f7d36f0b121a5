package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;

import dev.semel.internal.OptionalLibraries;
import dev.semel.junit.SemelExtension;
import java.nio.file.Path;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicContainer;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** The receipt suite without Spring's transactions, which the POM takes off the class path for this class. */
@ExtendWith(SemelExtension.class)
class PlainJdbcSuite {
    @TestFactory
    Stream<DynamicContainer> jdbc(@TempDir Path directory) {
        assertThat(OptionalLibraries.SPRING_JDBC).as("spring-jdbc is on the class path").isFalse();
        return ReceiptSuite.of(Layer::new, directory);
    }
}

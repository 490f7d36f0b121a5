package dev.semel.internal.transport;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.charset.Charset;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class TokenTest {
    @ParameterizedTest
    @CsvSource({"UTF-8,false", "UTF-8,true", "UTF-16LE,true", "UTF-16BE,true"})
    void aFileIsReadAsItsByteOrderMarkSays(Charset charset, boolean hasMark, @TempDir Path directory)
            throws IOException {
        Path file = Files.writeString(directory.resolve("token"), (hasMark ? "\uFEFF" : "") + "secret\r\n", charset);
        assertThat(new Token("@" + file).get()).isEqualTo("secret");
    }
}

package dev.semel.internal.transport;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.ByteArrayInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.ProtocolException;
import java.util.List;
import java.util.Random;
import org.junit.jupiter.api.Test;

class ResponseTest {
    private static final String OK = "HTTP/1.1 200 OK\r\n";
    private static final String SIZED = "Content-Length: 5\r\n\r\nhello";
    private static final String CHUNKED = "Transfer-Encoding: chunked\r\n\r\n";
    private static final List<String> FRAMED = List.of(
            OK + "A: b c\r\n" + SIZED,
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200\r\na:b\r\n\tc \r\ncontent-length: 5\r\n" + SIZED,
            OK + "A: b c\r\n" + CHUNKED + "2;x=y\r\nhe\r\n03\r\nllo\r\n0\r\nTrailer: 1\r\n\r\n");

    private static InputStream stream(String text) {
        return new ByteArrayInputStream(text.getBytes(ISO_8859_1));
    }

    @Test
    void readsExactlyOneResponse() throws IOException {
        for (String text : FRAMED) {
            InputStream in = stream(text + "next");
            Response response = Response.read(in);
            assertThat(response.status()).isEqualTo(200);
            assertThat(response.headers().allValues("A")).containsExactly("b c");
            assertThat(response.body()).asString().isEqualTo("hello");
            assertThat(response.keepAlive()).isTrue();
            assertThat(in).hasContent("next");
        }
    }

    @Test
    void refusesEveryTruncation() {
        for (String text : FRAMED) {
            for (int length = 0; length < text.length(); length++) {
                String part = text.substring(0, length);
                assertThrows(EOFException.class, () -> Response.read(stream(part)), part);
            }
        }
    }

    @Test
    void knowsWhenTheConnectionEnds() throws IOException {
        for (String text : List.of(OK + "\r\nhello", OK + "Connection: Close\r\n" + SIZED, "HTTP/1.0 200\r\n" + SIZED,
                OK + "Content-Length: 1\r\n" + CHUNKED + "5\r\nhello\r\n0\r\n\r\n")) {
            Response response = Response.read(stream(text));
            assertThat(response.body()).asString().isEqualTo("hello");
            assertThat(response.keepAlive()).as(text).isFalse();
        }
        assertThat(Response.read(stream("HTTP/1.1 204 No Content\r\n\r\nnext")).body()).isEmpty();
    }

    @Test
    void refusesWhatIsAmbiguousOrTooLarge() {
        for (String rest : List.of("Content-Length: 4\r\n" + SIZED, "Content-Length: -1\r\n\r\n",
                "Content-Length:\r\n\r\n", "Content-Length: 4294967297\r\n\r\nx", "Transfer-Encoding: gzip\r\n\r\n",
                CHUNKED + "1\r\nhe\r\n0\r\n\r\n", CHUNKED + "1\r\nh\r\n2000000\r\n", "A: b\r\n".repeat(100_000))) {
            assertThrows(ProtocolException.class, () -> Response.read(stream(OK + rest)));
        }
    }

    @Test
    void fuzzedResponsesFailOnlyAsNetworkErrors() {
        Random random = new Random(1);
        String alphabet = "\r\n\t\0 :;-09fA\u00ff";
        for (int round = 0; round < 20_000; round++) {
            char[] text = FRAMED.get(round % FRAMED.size()).toCharArray();
            for (int changes = random.nextInt(3); changes >= 0; changes--) {
                text[random.nextInt(text.length)] = alphabet.charAt(random.nextInt(alphabet.length()));
            }
            try {
                assertThat(Response.read(stream(new String(text))).status()).isBetween(200, 999);
            } catch (IOException e) {
                assertThat(e).isInstanceOfAny(EOFException.class, ProtocolException.class);
            }
        }
    }
}

package dev.semel;

import static org.assertj.core.api.Assertions.assertThat;

import com.tngtech.archunit.core.domain.JavaClass;
import com.tngtech.archunit.core.domain.JavaClasses;
import com.tngtech.archunit.core.importer.ClassFileImporter;
import dev.semel.junit.SemelExtension;
import dev.semel.servlet.IdempotencyFilter;
import dev.semel.spring.Idempotent;
import java.util.List;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/**
 * No reference runs upward. The documented types stay in their packages, and so do the classes that share their
 * package-private members. So each layer lists packages and classes, below {@code dev.semel}.
 */
class LayersTest {
    private static final List<Layer> LAYERS = List.of(
            new Layer("protocol", "Protocol CallProtocol PlainProtocol Piggyback StepState Terms Action Lease"),
            new Layer("common",
                    "exception.* internal.* ContextHook OnFailure Outcome RecordId SemelEvent Steps$Counts"),
            new Layer("introspection", "internal.introspection.*"),
            new Layer("stored", "internal.stored.* Fingerprint"),
            new Layer("values", "internal.values.*"),
            new Layer("transport", "internal.transport.*"),
            new Layer("jdbc", "internal.jdbc.*"),
            new Layer("attempt", """
                    Attempt Checkpoint Claim ClaimAnswer ClaimBatch ClaimResult Clock Grant Handler KeyRequest KeyStatus
                    Lane OutcomeLabels RecoveryOptions Replay Report ReportQueue RunRequest RunResult SemelClient
                    SemelClientBuilder ShutdownHook Withdrawal Writes"""),
            new Layer("helpers", "Importer ImportStatus ImportSummary MessageConsumer SemelOpenTelemetry"),
            new Layer("receipts", """
                    JdbcReceipts ReceiptOwner ReceiptRun Resolver ResolverHandler ResolverRequest Verdict"""),
            new Layer("durable", """
                    Check DurableAttempt DurableCalls DurableFunction DurableFunctions DurableSlots DurableStep
                    DurableSteps DurableWorker ItemPass ItemSource ItemWrites OptionalSteps StepBatch Steps"""),
            new Layer("http", "MiddlewareSupport servlet.*"),
            new Layer("spring", "spring.*"),
            new Layer("testing", "junit.*"));

    private record Layer(String name, String members) {
        boolean has(JavaClass type) {
            List<String> listed = List.of(members.split("\\s+"));
            String nested = type.getName().replaceFirst("^dev.semel.", "");
            String name = nested.replaceFirst("[$].*", "");
            return listed.contains(nested) || listed.contains(name)
                    || listed.contains(name.replaceFirst("[^.]*$", "*"));
        }
    }

    private static int level(JavaClass type) {
        return IntStream.range(0, LAYERS.size()).filter(at -> LAYERS.get(at).has(type)).findFirst()
                .orElseThrow(() -> new AssertionError(type.getName() + " is in no layer"));
    }

    @Test
    void eachLayerUsesOnlyThoseBelowIt() {
        JavaClasses sdk = new ClassFileImporter().importUrls(
                Stream.of(SemelClient.class, IdempotencyFilter.class, Idempotent.class, SemelExtension.class)
                        .map(type -> type.getProtectionDomain().getCodeSource().getLocation()).toList());
        assertThat(sdk.stream().map(LayersTest::level).distinct()).hasSameSizeAs(LAYERS);
        assertThat(sdk.stream().flatMap(type -> type.getDirectDependenciesFromSelf().stream())
                .filter(use -> sdk.contain(use.getTargetClass().getBaseComponentType().getName()))
                .filter(use -> level(use.getTargetClass().getBaseComponentType()) > level(use.getOriginClass()))
                .map(Object::toString)).isEmpty();
    }
}

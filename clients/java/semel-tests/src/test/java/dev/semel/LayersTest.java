package dev.semel;

import static com.tngtech.archunit.lang.syntax.ArchRuleDefinition.noClasses;

import com.tngtech.archunit.core.domain.JavaClasses;
import com.tngtech.archunit.core.importer.ClassFileImporter;
import org.junit.jupiter.api.Test;

/** The layers share one package, so that their classes need not be public. Unlisted classes are integrations. */
class LayersTest {
    private static final String VALUES = """
            AllArguments CanonicalJson Checkpoint DownstreamUuid EmptyFields Fingerprint HiddenState Lease LibraryTypes
            KeyRequest KeyStatus Log MessageKeys OnFailure Outcome OutcomeLabels PayloadWriter RecordId
            RecoveryOptions RunRequest RunResult StateFields UntypedValues ValueCodec ValueComparison Wire exception.*
            ContextHook Internals Refusals RouteOperations Protocol CallProtocol PlainProtocol Terms StepState Action
            """;
    private static final String TRANSPORT = """
            Api Background ClusterPin ConnectionPool Connections CredentialFiles Endpoints NodeConnection Outage
            Outgoing Reply Response SemelEvent Sharing Telemetry Token Transport
            """;
    private static final String CLAIMS = """
            AmbientConnections AmbientTransaction Claim ClaimAnswer ClaimBatch ClaimResult Handler JoinedReceipts
            OptionalLibraries Replay Report ReportQueue SemelClient SemelClientBuilder ShutdownHook
            CallContext Grant Throwables Withdrawal Attempt Lane Writes Clock
            """;

    private final JavaClasses client = new ClassFileImporter()
            .importUrl(SemelClient.class.getProtectionDomain().getCodeSource().getLocation());

    @Test
    void eachLayerUsesOnlyThoseBelowIt() {
        for (String names : new String[] {VALUES, VALUES + TRANSPORT, VALUES + TRANSPORT + CLAIMS}) {
            String listed = "(" + String.join("|", names.split("\\s+")) + ")\\b.*";
            noClasses().that().haveNameMatching("dev.semel." + listed)
                    .should().dependOnClassesThat().haveNameMatching("dev.semel.(?!" + listed + ").*")
                    .check(client);
        }
    }
}

"""Checks a release's files, installs them into the local Maven repository, and tries the manual's examples with them.

The complete programs run against a real node (SEMEL_BIN); the fragments are compiled.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree
from zipfile import ZipFile

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests"))

from kit import Sandbox, request, start_dev

HERE = Path(__file__).resolve().parent
PAGES = (HERE / "README.md", HERE.parents[1] / "docs/reference/java.md")
JVM_OPTIONS = (HERE / ".mvn/jvm.config").read_text()
MODULES = {"semel-client", "semel-junit", "semel-servlet", "semel-spring-boot-starter"}

POM = """<project>
  <modelVersion>4.0.0</modelVersion>
  %s
  <groupId>example</groupId><artifactId>example</artifactId><version>1</version>
  <dependencies>%s</dependencies>
</project>"""
BOOT_PARENT = """<parent><groupId>org.springframework.boot</groupId>
  <artifactId>spring-boot-starter-parent</artifactId><version>4.2.1</version></parent>"""
BOOT_STARTERS = "".join(
    f"<dependency><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-{name}</artifactId>"
    "</dependency>"
    for name in ("webmvc", "actuator")
)
LIBRARIES = """
  <dependency><groupId>org.springframework.kafka</groupId><artifactId>spring-kafka</artifactId></dependency>
  <dependency><groupId>org.junit.jupiter</groupId><artifactId>junit-jupiter-api</artifactId></dependency>"""
FRAGMENTS = """
import com.fasterxml.jackson.core.type.TypeReference;
import dev.semel.*;
import dev.semel.exception.*;
import dev.semel.junit.*;
import dev.semel.servlet.*;
import dev.semel.spring.*;
import jakarta.servlet.http.*;
import java.sql.SQLException;
import java.time.Duration;
import java.util.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.*;
import static org.junit.jupiter.api.Assertions.*;

class Fragments {
    record Order(String id) {}
    interface Provider { String charge(Order order, String key); Optional<String> findCharge(String key); }
    interface Message { void ack(); void nakWithDelay(Duration delay); void term(); }
    interface Repository { Order save(Order order); List<Order> findBy(String customer); }
    interface Invoices { String send(long order); }
    record User(long id) {}
    interface Users { List<User> subscribers(); }
    interface Quota { boolean isUsedUp(); }
    interface Mailer { void send(User user, long issue); }
    Invoices invoices;
    Users users;
    Quota quota;
    Mailer mailer;
    DurableFunctions functions;
    Repository repository;
    Provider provider;
    JdbcReceipts receipts;
    %s

    void all(SemelClient semel, jakarta.servlet.ServletContext servletContext, javax.sql.DataSource dataSource,
            Order order, List<Order> orders, Message message) throws Exception {
        %s
    }
}"""


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", "".join(page.read_text() for page in PAGES), re.DOTALL)


def maven(directory: Path, *arguments: str) -> None:
    environment = {"MAVEN_OPTS": JVM_OPTIONS, **os.environ}
    subprocess.run(["mvn", "--batch-mode", "--quiet", *arguments], cwd=directory, env=environment, check=True)


def project(directory: Path, pom: str, sources: dict[str, str]) -> list[str]:
    """Builds a project, and returns the java command for its class path."""
    directory.mkdir()
    for name, text in {"pom.xml": pom, **sources}.items():
        (directory / name).write_text(text)
    maven(directory, "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies")
    path = f"{directory}/target/classes:{directory}/target/dependency/*"
    subprocess.run(["javac", "-parameters", "-cp", path, "-d", "target/classes", *sources], cwd=directory, check=True)
    return ["java", *JVM_OPTIONS.split(), f"-Djava.io.tmpdir={directory}", "-cp", path]


def build_release(root: Path) -> Path:
    """Installs an unsigned release, and returns a directory with the files that would be published."""
    # A copy, so that no class of an earlier build gets into a jar.
    source = shutil.copytree(HERE, root / "source", ignore=shutil.ignore_patterns("target"))
    destination = f"-DaltDeploymentRepository=bundle::{(root / 'bundle').as_uri()}"
    maven(source, "deploy", "--activate-profiles=release", "--projects=!semel-tests", "-Dgpg.skip", destination)
    return root / "bundle/dev/semel"


def check_release(group: Path) -> None:
    poms = {pom.parents[1].name: pom for pom in group.glob("*/*/*.pom")}
    assert set(poms) == {"semel-parent", *MODULES}, poms
    inherited = ["url", "licenses/license/url", "developers/developer/name", "scm/connection", "scm/url"]
    for module, pom in poms.items():
        for field in ["name", "description", *([] if module in MODULES else inherited)]:
            assert ElementTree.parse(pom).findtext(field, namespaces={"": "*"}), f"{pom.name} has no {field}"
    for module in MODULES:
        for classifier, suffix in (("", ".class"), ("-sources", ".java"), ("-javadoc", ".html")):
            with ZipFile(f"{poms[module].with_suffix('')}{classifier}.jar") as jar:
                assert any("dev/semel/" in name and name.endswith(suffix) for name in jar.namelist()), jar
                if classifier != "-javadoc":
                    for name in ("LICENSE-APACHE", "LICENSE-MIT"):
                        assert jar.read(f"META-INF/{name}") == (HERE.parents[1] / name).read_bytes(), (jar, name)


def main(root: Path) -> None:
    (starter,) = re.findall(r"<dependency><groupId>dev.semel<.*", blocks("xml")[0])
    # The third program is the checkout, which tests/docs/start runs.
    shop, welcome, _ = (text for text in blocks("java") if "public class" in text)
    fragments = [text for text in blocks("java") if "public class" not in text]
    dependency = starter.replace("semel-spring-boot-starter", "semel-client")
    check_release(build_release(root))
    plain = project(root / "plain", POM % ("", dependency), {"Welcome.java": welcome})
    members = "".join(text for text in fragments if text.startswith("@"))
    statements = "".join(text for text in fragments if not text.startswith("@"))
    sources = {"Shop.java": shop, "Fragments.java": FRAGMENTS % (members, statements)}
    kit = dependency.replace("semel-client", "semel-junit")
    spring = project(root / "spring", POM % (BOOT_PARENT, starter + kit + BOOT_STARTERS + LIBRARIES), sources)

    with Sandbox(root) as box:
        os.environ["SEMEL_ENDPOINT"] = start_dev(box).url
        printed = [subprocess.check_output([*plain, "Welcome"], text=True) for _ in range(2)]
        assert printed == ["sending to ann@example.com\nmail-1\n", "mail-1\n"], printed

        os.environ["MANAGEMENT_ENDPOINT_HEALTH_SHOWDETAILS"] = "always"
        port = box.port()
        url = box.serve(port, *spring, "shop.Shop", "--server.address=127.0.0.1", f"--server.port={port}", **os.environ)
        headers = {"Idempotency-Key": "7", "X-User": "ann"}
        first, retry = (request(f"{url}/orders", {"item": "pizza"}, headers=headers) for _ in range(2))
        assert first.json() == retry.json() == {"order": 1}, (first, retry)
        assert retry.headers["Idempotent-Replayed"] == "true"
        assert '"status":"UP"' in request(f"{url}/actuator/health/semel").text
    print("java: the manual's examples work with the installed jars")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="semel-java-") as temporary:
        main(Path(temporary))

"""How the tests of a project are prepared and started, and how their results are read."""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import zipfile
from dataclasses import dataclass
from pathlib import Path

import plan

HERE = Path(__file__).resolve().parent
INSTALLED = Path(os.environ["PEERS_DIR"]).resolve() / "users"
# Most JVMs live for seconds, so their start is what counts.
QUICK_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]
QUICK_JVM += ["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]
QUICK_TOOL = [f"-J{option}" for option in QUICK_JVM]
OPENED_PACKAGES = ["java.io", "java.lang", "java.lang.reflect", "java.net", "java.nio", "java.util", "sun.nio.ch"]
OPENED_PACKAGES += ["java.util.concurrent", "java.util.concurrent.atomic", "java.util.zip", "jdk.internal.misc"]


@dataclass
class Case:
    verdict: str
    method: str
    name: str
    # The number of ringkeeper processes that it had.
    servers: int
    reason: str


class Java:
    def __init__(self, name: str, is_apache: bool):
        self.name = name
        self.environment: dict[str, str] = {}
        self.plan = plan.read(HERE / f"{name}.txt")
        jars = [INSTALLED / name / jar for jar in (INSTALLED / name / "classpath").read_text().strip().split(":")]
        tests = [jar for jar in jars if re.search(r"-tests?\.jar$", jar.name)]
        if unlisted := self.plan.unlisted([name for jar in tests for name in classes_in(jar)]):
            raise SystemExit(f"{name}.txt does not list: {' '.join(unlisted)}")
        sources = sorted(HERE.glob("java/users/*.java"))
        digest = hashlib.sha256(b"".join(file.read_bytes() for file in [*sources, Path(__file__)]))
        self.work = INSTALLED / name / f"harness-{digest.hexdigest()[:16]}"
        self.class_path = [self.work / "classes.jar", *jars]
        self.work.mkdir(exist_ok=True)
        with open(self.work / ".complete", "a") as marker:
            fcntl.flock(marker, fcntl.LOCK_EX)
            if os.fstat(marker.fileno()).st_size == 0:
                self.build(sources, jars, [jar for jar in tests if jar.name.startswith("zookeeper-")])
                print(name, file=marker)
        if not is_apache:
            self.class_path.insert(0, self.work / "patched.jar")
        self.archive = self.work / ("apache.jsa" if is_apache else "ringkeeper.jsa")

    def build(self, sources: list[Path], jars: list[Path], tests_of_apache: list[Path]) -> None:
        classes, patched = self.work / "classes", self.work / "patched"
        shutil.copytree(HERE / "java/META-INF", classes / "META-INF", dirs_exist_ok=True)
        output("javac", *QUICK_TOOL, "-proc:none", "-d", classes, "-cp", joined(jars), *sources)
        output("java", *QUICK_JVM, "-cp", joined([classes, *jars]), "users.Patch", patched, *tests_of_apache)
        # Class data sharing accepts only jars.
        for directory in (classes, patched):
            Path(shutil.make_archive(str(directory), "zip", directory)).rename(directory.with_suffix(".jar"))
        if self.name.startswith("zookeeper"):
            write_stores(self.work / "data/ssl")

    def command(self, test: plan.TestClass, rounds: int, directory: Path) -> list[str]:
        if self.name.startswith("zookeeper"):
            shutil.copytree(self.work / "data", directory / "src/test/resources/data")
        return [
            *["java", *QUICK_JVM, "-ea", "-Xmx1g", "-cp", joined(self.class_path)],
            *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES),
            f"-XX:SharedArchiveFile={self.archive}" if self.is_warm() else "-XX:ArchiveClassesAtExit=classes.jsa",
            f"-Djava.io.tmpdir={directory}/tmp",
            f"-Dbuild.test.dir={directory}/tmp",
            "-Dslf4j.provider=org.slf4j.simple.SimpleServiceProvider",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            *self.plan.options,
            *test.options,
            *["users.RunClass", f"{self.plan.package}.{test.name}", str(rounds)],
            *(["only", *test.only] if test.only else ["except", *test.excluded]),
        ]

    def is_warm(self) -> bool:
        """The first JVM leaves an archive of its classes, which halves the cost of later starts."""
        return self.archive.exists()

    def collect(self, directory: Path) -> list[Case]:
        if (directory / "classes.jsa").exists():
            (directory / "classes.jsa").rename(self.archive)
        results = directory / "results.tsv"
        rows = [line.split("\t") for line in results.read_text().splitlines()] if results.exists() else []
        return [Case(verdict, method, name, int(servers), why) for verdict, method, name, servers, _, why in rows]


class Go:
    """Each test function of go-zookeeper counts as a class."""

    name = "go"
    program = INSTALLED / "go/zk.test"

    def __init__(self, is_apache: bool):
        self.plan = plan.read(HERE / "go.txt")
        if unlisted := self.plan.unlisted(output(self.program, "-test.list", ".").split()):
            raise SystemExit(f"go.txt does not list: {' '.join(unlisted)}")
        # Without a version, the tests of newer operations skip themselves.
        self.environment = {"ZOOKEEPER_BIN_PATH": str(HERE / "go"), "ZK_VERSION": "3.9.6"}
        if is_apache:
            self.environment["APACHE_CLASSPATH"] = output(HERE.parents[1] / "harness/apache.sh", "classpath", "3.9")

    def command(self, test: plan.TestClass, rounds: int, directory: Path) -> list[str]:
        return [str(self.program), "-test.v", f"-test.count={rounds}", f"-test.run=^{test.name}$"]

    def is_warm(self) -> bool:
        return True

    def collect(self, directory: Path) -> list[Case]:
        verdicts = {"PASS": "passed", "FAIL": "failed", "SKIP": "skipped"}
        log = (directory / "test.log").read_text(errors="replace")
        found = re.findall(r"^--- (PASS|FAIL|SKIP): (\S+)", log, re.MULTILINE)
        return [Case(verdicts[word], name, name, starts(directory), "see test.log") for word, name in found]


def starts(directory: Path) -> int:
    """How often a class has started ringkeeper."""
    log = directory / "servers.log"
    return len(re.findall(rb"^== start ", log.read_bytes(), re.MULTILINE)) if log.exists() else 0


def write_stores(root: Path) -> None:
    """Apache's tests read these stores from their source tree, and their jar lacks them.

    As in that tree, the certificate has expired, and is trusted because the truststore contains it.
    """
    keys, trusted, certificate = (root / name for name in ("testKeyStore.jks", "testTrustStore.jks", "test.cer"))
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    keytool = ["keytool", *QUICK_TOOL, "-alias", "test", "-storepass", "testpass"]
    subject = ["-dname", "CN=localhost,OU=ZooKeeper,O=Apache,L=Unknown,ST=Unknown,C=Unknown"]
    subject += ["-ext", "san=dns:localhost,ip:127.0.0.1", "-startdate", "-1y", "-validity", "90"]
    output(*keytool, "-genkeypair", "-keyalg", "RSA", "-keystore", keys, *subject)
    output(*keytool, "-exportcert", "-keystore", keys, "-file", certificate)
    output(*keytool, "-importcert", "-noprompt", "-keystore", trusted, "-file", certificate)


def classes_in(jar: Path) -> list[str]:
    with zipfile.ZipFile(jar) as archive:
        files = [name for name in archive.namelist() if name.endswith(".class") and "$" not in name]
    return [name.removesuffix(".class").replace("/", ".") for name in files]


def joined(class_path: list[Path]) -> str:
    return ":".join(map(str, class_path))


def output(*command: str | Path) -> str:
    result = subprocess.run(command, check=False, capture_output=True, text=True)
    if result.returncode != 0:
        raise SystemExit(f"{command[0]} has failed: {result.stdout}{result.stderr}")
    return result.stdout.strip()

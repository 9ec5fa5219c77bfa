//! Java programs: Kafka's tools, Apache Kafka itself, and the conformance driver.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::node::{Node, NodeKind, NodeOptions};
use crate::peer::peer_path;
use crate::temp_dir::TempDir;
use crate::wait::wait_for;

/// A Java installation and the jars of Apache Kafka.
#[derive(Clone, Debug)]
pub struct Java {
    libs: PathBuf,
    flags: Vec<String>,
}

/// JVM flags for short-lived programs: fast startup, one core and little memory.
const FAST_STARTUP_FLAGS: [&str; 4] =
    ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto", "-Xmx512m"];

/// JVM flags for Kafka brokers in tests, many of which run at the same time.
pub(crate) const SMALL_BROKER_FLAGS: [&str; 3] =
    ["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

/// A class data sharing (CDS) archive: a cache of loaded and verified classes. Without one, a short-lived Java program
/// spends half its time loading classes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClassArchive {
    Broker,
    Tools,
}

/// Output and exit code of a program.
#[derive(Clone, Debug)]
pub struct ProgramOutput {
    /// The exit code; `None` if a signal killed the program.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Java {
    /// Finds Java and the jars; the error says what is missing.
    pub fn find() -> Result<Self> {
        Self::with_jars(peer_path("java/libs"))
    }

    /// Like [`Self::find`], with the jars of Kafka 4.4.
    pub fn kafka_4_4() -> Result<Self> {
        Self::with_jars(peer_path("kafka-4.4/libs"))
    }

    pub(crate) fn with_jars(libs: PathBuf) -> Result<Self> {
        let jars = std::fs::read_dir(&libs).map_or(0, Iterator::count);
        if jars == 0 {
            bail!("no jars in {}", libs.display());
        }
        for program in ["java", "javac"] {
            let found = Command::new(program)
                .arg("-version")
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status();
            if !found.is_ok_and(|s| s.success()) {
                bail!("{program} is not on the PATH");
            }
        }
        Ok(Self { libs, flags: FAST_STARTUP_FLAGS.map(String::from).to_vec() })
    }

    /// Replaces the default fast-startup JVM flags.
    #[must_use]
    pub fn with_flags(mut self, flags: &[&str]) -> Self {
        self.flags = flags.iter().map(|f| (*f).to_string()).collect();
        self
    }

    /// The class path: Kafka's jars, then `extra_dirs`. The order matters, because the JVM uses a class archive only if
    /// the class path starts with the class path that the archive was created with.
    pub fn class_path(&self, extra_dirs: &[&Path]) -> String {
        let mut parts = vec![format!("{}/*", self.libs.display())];
        parts.extend(extra_dirs.iter().map(|p| p.display().to_string()));
        parts.join(":")
    }

    fn archive_path(&self, archive: ClassArchive) -> PathBuf {
        let name = match archive {
            ClassArchive::Broker => "broker.jsa",
            ClassArchive::Tools => "tools.jsa",
        };
        self.libs.with_file_name(name)
    }

    /// The JVM flags that use the class archive, if it exists.
    pub(crate) fn archive_flags(&self, archive: ClassArchive) -> Vec<String> {
        let file = self.archive_path(archive);
        if !file.is_file() {
            return Vec::new();
        }
        // An outdated archive is silently ignored.
        vec![format!("-XX:SharedArchiveFile={}", file.display()), "-Xlog:disable".to_owned()]
    }

    /// Runs a broker and a tool to create their class archives, unless the archives are newer than the jars.
    pub fn create_class_archives(&self) -> Result<()> {
        let [broker, tools] =
            [ClassArchive::Broker, ClassArchive::Tools].map(|archive| self.archive_path(archive));
        let modified = |path: &Path| path.metadata().and_then(|data| data.modified()).ok();
        if [&broker, &tools].into_iter().all(|file| modified(&self.libs) < modified(file)) {
            return Ok(());
        }
        let create_archive_flag =
            |file: &Path| format!("-XX:ArchiveClassesAtExit={}", file.display());
        let jvm = SMALL_BROKER_FLAGS
            .map(String::from)
            .into_iter()
            .chain([create_archive_flag(&broker)])
            .collect();
        let options = NodeOptions { jvm, kafka: Some(self.clone()), ..NodeOptions::default() };
        let mut node = Node::start(NodeKind::Kafka, options)?;
        let mut java = self.clone();
        java.flags.push(create_archive_flag(&tools));
        let list = ["--bootstrap-server", node.bootstrap(), "--list"];
        java.run("org.apache.kafka.tools.TopicCommand", &list, "", Duration::from_secs(60))?;
        node.stop()?;
        Ok(())
    }

    /// Builds a command that runs a main class.
    pub fn command(&self, extra_dirs: &[&Path], main: &str) -> Command {
        let mut command = Command::new("java");
        command.args(&self.flags);
        if !self.flags.iter().any(|flag| flag.contains("ArchiveClassesAtExit")) {
            command.args(self.archive_flags(ClassArchive::Tools));
        }
        command.args(["-cp", &self.class_path(extra_dirs), main]);
        command
    }

    /// Runs one of Kafka's tools to completion and returns its output.
    pub fn run(
        &self,
        main: &str,
        arguments: &[&str],
        stdin: &str,
        timeout: Duration,
    ) -> Result<ProgramOutput> {
        run_with_timeout(self.command(&[], main).args(arguments), stdin, timeout)
    }

    /// Compiles all sources in `from` into `to`, unless the same sources were already compiled.
    pub fn compile(&self, from: &Path, to: &Path) -> Result<()> {
        let mut sources: Vec<PathBuf> =
            std::fs::read_dir(from)?.map(|e| e.map(|e| e.path())).collect::<Result<_, _>>()?;
        sources.retain(|p| p.extension().is_some_and(|e| e == "java"));
        sources.sort();
        let mut fingerprint = self.libs.display().to_string();
        for source in &sources {
            fingerprint.push_str(&std::fs::read_to_string(source)?);
        }

        // Tests run in separate processes, and must not load classes that another one is still writing.
        std::fs::create_dir_all(to)?;
        let lock = File::create(to.join("lock"))?;
        lock.lock()?;

        let stamp = to.join("compiled-from");
        if std::fs::read_to_string(&stamp).is_ok_and(|old| old == fingerprint) {
            return Ok(());
        }

        let mut command = Command::new("javac");
        command.args(["-nowarn", "-cp", &self.class_path(&[]), "-d"]).arg(to).args(&sources);
        let output = run_with_timeout(&mut command, "", Duration::from_secs(120))?;
        if output.code != Some(0) {
            bail!("javac failed:\n{}{}", output.stdout, output.stderr);
        }
        std::fs::write(stamp, fingerprint)?;
        Ok(())
    }
}

/// Runs a program to completion, and kills it if it exceeds `timeout`.
pub fn run_with_timeout(
    command: &mut Command,
    stdin: &str,
    timeout: Duration,
) -> Result<ProgramOutput> {
    // Files instead of pipes, because a full pipe would block the child.
    let dir = TempDir::new("run")?;
    let out = dir.path().join("out");
    let err = dir.path().join("err");
    let input = dir.path().join("in");
    File::create(&input)?.write_all(stdin.as_bytes())?;
    let mut child = command
        .stdin(File::open(&input)?)
        .stdout(File::create(&out)?)
        .stderr(File::create(&err)?)
        .spawn()
        .with_context(|| format!("failed to start {}", command.get_program().display()))?;
    let exited = wait_for("the program to exit", timeout, || child.try_wait().transpose());
    let read = |path: &Path| {
        String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
    };
    let stdout = read(&out);
    let stderr = read(&err);
    match exited {
        Ok(status) => {
            Ok(ProgramOutput { code: status?.code(), stdout: read(&out), stderr: read(&err) })
        }
        Err(error) => {
            child.kill().ok();
            child.wait().ok();
            let arguments: Vec<_> = command.get_args().map(|a| a.to_string_lossy()).collect();
            Err(error).with_context(|| format!("{}\n{stdout}\n{stderr}", arguments.join(" ")))
        }
    }
}

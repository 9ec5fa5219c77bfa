//! A mirror's secrets, and the ACLs that it copies.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{NodeOptions, ProgramOutput, TempDir, files_below, wait_until};

use super::TIMEOUT;
use crate::security::{PLAIN_LOGIN_MODULE, SecuredNode, plain_client_config};
use crate::support::check_failure;

const SOURCE_PASSWORD: &str = "hush-on-the-source";

/// A node with ACLs, the super user `admin`, and the user `ada`.
struct Secured {
    node: SecuredNode,
    admin: PathBuf,
    ada: PathBuf,
}

impl Secured {
    fn start(options: NodeOptions, password: &str) -> Result<Self> {
        let users = format!(
            "{PLAIN_LOGIN_MODULE} required username=admin password={password} user_admin={password} user_ada=ada;"
        );
        let options = options.with_properties(&[
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
            ("listener.name.clients.plain.sasl.jaas.config", &users),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:admin;User:ANONYMOUS"),
        ]);
        let node = SecuredNode::start("SASL_PLAINTEXT", options)?;

        let config = |user, password| {
            let settings = plain_client_config(user, password);
            node.write_client_config(user, &settings.each_ref().map(String::as_str))
        };
        Ok(Self { admin: config("admin", password)?, ada: config("ada", "ada")?, node })
    }

    fn run(&self, user: &PathBuf, line: &str) -> Result<ProgramOutput> {
        self.node.run(user, &Vec::from_iter(line.split(' ')), "a\n")
    }

    fn administer(&self, line: &str) -> Result<String> {
        let output = self.run(&self.admin, line)?;
        check_failure(line, &output, 0, &[])?;
        Ok(output.stdout)
    }

    fn wait_until_ada_may_produce(&self, topic: &str, is_allowed: bool) -> Result<()> {
        wait_until("the ACLs", TIMEOUT, || {
            let output = self.run(&self.ada, &format!("produce {topic}"));
            output.is_ok_and(|it| (it.code == Some(0)) == is_allowed)
        })
        .with_context(|| format!("{:?}", self.administer("acl list")))
    }
}

fn start_source() -> Result<Secured> {
    let source = Secured::start(NodeOptions::default().for_other_cluster(), SOURCE_PASSWORD)?;
    source.administer("produce orders")?;
    Ok(source)
}

/// The arguments that name the source.
fn source_flags(source: &Secured) -> String {
    format!("--source {} --source-config {}", source.node.address, source.admin.display())
}

#[test]
fn secret_is_read_only_below_its_directory_and_is_never_stored_or_shown() -> Result<()> {
    simulated!();

    let source = start_source()?;
    let secrets = TempDir::new("secrets")?;
    let directory = secrets.path().display().to_string();
    let options = NodeOptions::default().with_property("ottla.mirror.secrets.dir", &directory);
    let target = Secured::start(options, "own")?;
    std::fs::copy(&source.admin, secrets.path().join("old"))?;

    let create = |name: &str, flags: &str| {
        let line = format!("mirror create {name} {} -t orders{flags}", source_flags(&source));
        target.run(&target.admin, &line)
    };
    check_failure("a literal secret", &create("literal", "")?, 2, &["--store-secrets"])?;
    let outside = create("outside", &format!(" --secrets-file {}", source.admin.display()))?;
    check_failure("another directory", &outside, 1, &["outside ottla.mirror.secrets.dir"])?;

    check_failure("old", &create("old", &format!(" --secrets-file {directory}/old"))?, 0, &[])?;
    let mut shown = target.administer("mirror status old --wait --json")?;
    shown += &target.administer("config describe broker --json")?;
    shown += &target.node.process.output();
    for file in files_below(&target.node.node.data_dir()) {
        shown += &String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default());
    }
    ensure!(!shown.contains(SOURCE_PASSWORD));

    let redirect = "config alter broker --set ottla.mirror.old.source=127.0.0.1:1";
    check_failure(
        "a new address",
        &target.run(&target.admin, redirect)?,
        1,
        &["all client configs"],
    )
}

#[test]
fn acls_are_narrowed_to_the_mirrored_topics_and_a_fence_stays_on_the_source() -> Result<()> {
    simulated!();

    let source = start_source()?;
    let target = Secured::start(NodeOptions::default(), "own")?;
    source.administer("acl grant ada write --topic ord --prefixed")?;
    target.administer("produce orders-own")?;

    let flags = source_flags(&source);
    target.administer(&format!("mirror create old {flags} -t orders --acls --store-secrets"))?;
    let credentials = format!("--source-config {}", source.admin.display());
    target
        .administer(&format!("mirror promote old --fence {credentials} --quiet-period 1s --yes"))?;

    source.wait_until_ada_may_produce("orders", false)?;
    target.wait_until_ada_may_produce("orders", true)?;
    target.wait_until_ada_may_produce("orders-own", false)?;

    // The way back removes the fence.
    let flags = source_flags(&target);
    source.administer(&format!("mirror reverse back {flags} --store-secrets --yes"))?;
    source.administer("mirror promote back --quiet-period 1s --yes")?;
    source.wait_until_ada_may_produce("orders", true)
}

#[test]
fn owner_of_all_topics_can_neither_promote_nor_forge_the_mirrors_state() -> Result<()> {
    simulated!();

    let source = start_source()?;
    let target = Secured::start(NodeOptions::default(), "own")?;
    target.administer("acl grant ada all --topic *")?;
    target.wait_until_ada_may_produce("own", true)?;

    let flags = source_flags(&source);
    target.administer(&format!("mirror create old {flags} -t orders --store-secrets"))?;
    target.administer("mirror status old --wait")?;

    for line in
        ["config alter topic orders --delete ottla.mirror.source", "produce __ottla_mirrors -k k"]
    {
        check_failure(line, &target.run(&target.ada, line)?, 5, &[])?;
    }
    Ok(())
}

//! The checks of suite `embedding`: doc tests, the client without TLS, and each crate's package.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::scheduler::TEST_TIMEOUT;
use super::{Session, case};
use crate::summary::{self, Counts};
use crate::{build, embed, features, process};

pub(super) fn run(session: &mut Session<'_>) -> Result<()> {
    run_doc_tests(session)?;
    test_client_without_tls(session)?;

    let arguments = embed::Arguments::check_all_crates();
    session.summary.run_check("embed --all --check", || embed::run(&arguments));
    Ok(())
}

fn run_doc_tests(session: &mut Session<'_>) -> Result<()> {
    for (features, packages) in features::group(&session.packages) {
        let id = format!("doc tests: {}", features.name());
        eprintln!("==> {id}");
        let mut command = build::linting_cargo("test");
        command.args(["--doc", "--no-fail-fast"]).args(features.cargo_arguments(&packages));

        let start = Instant::now();
        let mut counts = Counts::default();
        let mut output = String::new();
        let has_succeeded = process::run_with_time_limit(&mut command, 2 * TEST_TIMEOUT, |line| {
            counts += summary::parse_counts(line).unwrap_or_default();
            output.extend([line, "\n"]);
        })?;

        if !has_succeeded {
            println!("==> FAILED {id}\n{output}");
            counts.failed = counts.failed.max(1);
        }
        session.summary.record_test("doc tests", &id, counts, start.elapsed());
    }
    Ok(())
}

fn test_client_without_tls(session: &mut Session<'_>) -> Result<()> {
    const NAME: &str = "client without TLS";
    let selection = ["--package=ottla-client", "--no-default-features"].map(String::from);

    session.summary.run_check(NAME, || {
        let crates = features::resolve(session.workspace, "no-dev", &selection)?;
        ensure!(!crates.iter().any(|line| line.starts_with("openssl")), "it depends on OpenSSL");
        Ok(())
    });

    let start = Instant::now();
    let mut command = build::linting_cargo("build");
    let artifacts = build::compile(session.workspace, command.args(selection).arg("--tests"))?;
    session.record_build(NAME, artifacts.warnings.len(), start.elapsed());

    let mut cases = case::list(&artifacts.programs)?;
    for case in &mut cases {
        case.id += " (without TLS)";
        case.step = NAME.to_owned();
    }
    session.run_cases(cases);
    Ok(())
}

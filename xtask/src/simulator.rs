//! `cargo xtask core-sim` and `cargo xtask storage-sim`: build a simulator for long runs, and start it.

use std::ffi::OsString;

use anyhow::{Context, Result, bail};

use crate::{process, workspace};

/// The options that only `core-sim` has.
const CORE_OPTIONS: &str = "-- --adoption --chaos-ms --cluster --controller --failover --groups --hours --log --messages \
                            --tiering --transactions --until";

/// `core-sim` was named `sim` in release 0.1.2, and its options still work under that name.
pub(crate) fn redirect_core_options(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let is_core_option = |argument: &OsString| {
        let name = argument.to_str().and_then(|it| it.split('=').next());
        CORE_OPTIONS.split(' ').any(|option| Some(option) == name)
    };

    if let [_, command, options @ ..] = arguments.as_mut_slice()
        && command == "sim"
        && options.iter().any(is_core_option)
    {
        *command = "core-sim".into();
    }
    arguments
}

pub(crate) fn run(package: &str, arguments: &[String]) -> Result<()> {
    let run = ["run", "--profile=simulation", "--package", package, "--"];
    let mut command = process::cargo(&workspace::root(), &run);
    let status = command.args(arguments).status().context("failed to start cargo")?;
    if status.success() { Ok(()) } else { bail!("the simulation failed with {status}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_of_the_core_simulator_select_it() {
        for (line, expected) in [
            ("xtask sim --seed 7 --controllers 3", "sim"),
            ("xtask sim --seed 7 --controller", "core-sim"),
            ("xtask sim --hours=2", "core-sim"),
            ("xtask conformance --cluster", "conformance"),
        ] {
            assert_eq!(
                redirect_core_options(line.split(' ').map(OsString::from).collect())[1],
                expected
            );
        }
    }
}

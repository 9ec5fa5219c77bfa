//! Finds the global options that a command accepts but does not use.
//!
//! Most are only warnings, because scripts pass the same options to every command. Environment variables are not
//! reported: they are meant for whichever commands use them.

use crate::args::Origin;
use crate::cli::{Cli, Command};
use crate::commands::load::LoadCommand;
use crate::commands::profile::ProfileCommand;
use crate::output::OutputFormat;

impl Cli {
    /// Warns on stderr about each global option that has no effect on the command.
    pub fn warn_about_unused_options(&self) {
        self.warnings.iter().for_each(|warning| self.terminal().warn(warning));
    }

    /// The error message if `-X` or `--profile` is given to a command that would ignore it, or a client option is
    /// given without a command.
    pub(crate) fn find_unused_client_option(&mut self) -> Option<&'static str> {
        let has_properties = !self.connection.properties.is_empty();
        let has_profile = self.connection.origins.profile == Origin::CommandLine;
        let is_used =
            self.command.as_mut().is_some_and(|it| it.connects() || it.http_args().is_some());
        let origins = self.connection.origins;
        let names_cluster = origins.brokers.max(origins.file) == Origin::CommandLine;

        match &self.command {
            None if names_cluster || has_properties || has_profile => Some(
                "client options need a command, such as `ottla topic list`; `ottla server` runs a node",
            ),
            Some(Command::Load(load)) if has_properties && !matches!(load, LoadCommand::Run(_)) => {
                Some(
                    "-X does not apply to this command; use the tool's own options for client configs",
                )
            }
            Some(Command::Load(_)) if self.connection.overrides_tuning() => Some(
                "in a load test, -X sets only the brokers and security; put other client configs in the scenario",
            ),
            _ if (has_properties || has_profile) && !is_used => {
                Some("-X and --profile apply only to commands that connect to a cluster")
            }
            _ => None,
        }
    }

    pub(crate) fn describe_unused_options(&mut self) -> Vec<String> {
        let no_client = self.reason_for_no_client();
        let no_results = self.reason_for_no_results();
        let no_brokers = match &self.command {
            Some(Command::Profile(ProfileCommand::Set(_))) => None,
            _ => no_client,
        };
        let no_tuning = no_client.or_else(|| self.is_load_tool().then_some(TOOL_REASON));

        let origins = self.connection.origins;
        let is_given = |origin| origin == Origin::CommandLine;
        let options = [
            ("--brokers", is_given(origins.brokers), no_brokers),
            ("--command-config", is_given(origins.file), no_client),
            ("--profile", is_given(origins.profile), no_client),
            ("-X", !self.connection.properties.is_empty(), no_client),
            ("--timeout", is_given(origins.timeout), no_tuning),
            ("--client-id", is_given(origins.client_id), no_tuning),
            ("--output", self.output != OutputFormat::Text, no_results),
            ("--json", self.json, no_results),
            ("--no-header", self.no_header, no_results),
            ("--quiet", self.quiet, self.is_load_tool().then_some(TOOL_REASON)),
        ];

        let given = options.into_iter().filter(|(_, is_given, _)| *is_given);
        given
            .filter_map(|(name, _, reason)| Some(format!("{name} has no effect: {}", reason?)))
            .collect()
    }

    /// Why the command creates no Kafka client; `None` if it creates one.
    fn reason_for_no_client(&mut self) -> Option<&'static str> {
        if self.command.as_mut().and_then(Command::http_args).is_some() {
            return match self.connection.origins.http {
                Origin::CommandLine => Some("--http selects the node"),
                Origin::Environment => Some("OTTLA_HTTP selects the node"),
                Origin::Default if self.connection.names_broker() => None,
                Origin::Default => Some("without -b, this command uses only the HTTP listener"),
            };
        }
        match &self.command {
            Some(command) if command.connects() => None,
            None | Some(Command::Server(_) | Command::Dev(_)) => {
                Some("it is a client option; set a node's configs with --override")
            }
            Some(Command::Profile(ProfileCommand::Set(_))) => {
                Some("give the profile's configs as KEY=VALUE or with --from")
            }
            Some(_) => Some("it applies only to commands that are clients of a cluster"),
        }
    }

    /// Why the options that format results do not apply; `None` if they do.
    fn reason_for_no_results(&self) -> Option<&'static str> {
        match &self.command {
            None | Some(Command::Server(_)) => Some("--log-format sets the format of the log"),
            Some(Command::Dev(_)) => Some("--format sets the format of this command's output"),
            Some(Command::Generate(_) | Command::Completion { .. }) => {
                Some("this command's output has a fixed format")
            }
            _ => self.is_load_tool().then_some(TOOL_REASON),
        }
    }

    fn is_load_tool(&self) -> bool {
        matches!(&self.command, Some(Command::Load(load)) if !matches!(load, LoadCommand::Run(_)))
    }
}

const TOOL_REASON: &str = "this command takes the options of the Kafka tool; see its --help";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_global_options_are_named() {
        for (line, expected) in [
            ("topic list -b a:1 -F f --timeout 1 --client-id c --json --no-header -q", ""),
            ("version -b a:1 -F f --json", "--brokers --command-config"),
            ("--timeout 1 config keys --client-id c", "--timeout --client-id"),
            ("server -b a:1", "--brokers"),
            ("server -o yaml", "--output"),
            ("dev --json -b a:1", "--brokers --json"),
            ("generate prometheus-rules --json --no-header", "--json --no-header"),
            ("quorum rejoin -c f -b a:1", "--brokers"),
            ("profile set p -b a:1 -F f", "--command-config"),
            ("profile show -b a:1", "--brokers"),
            ("top -b a:1 -F f --timeout 1", ""),
            ("top -F f --timeout 1", "--command-config --timeout"),
            ("quota top --http a:2 -b a:1 -X acks=1 --profile p", "--brokers --profile -X"),
            ("-b a:1 --timeout 1 --json -q load producer", "--timeout --json --quiet"),
            ("load run f --timeout 1 --json -q", ""),
        ] {
            let cli = Cli::from_arguments(["ottla"].into_iter().chain(line.split(' '))).unwrap();
            let names = Vec::from_iter(cli.warnings.iter().filter_map(|it| it.split(' ').next()));
            assert_eq!(names.join(" "), expected, "{line}");
        }
    }
}
